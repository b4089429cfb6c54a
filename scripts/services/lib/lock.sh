# File locks. The kernel releases a lock when the last process that has its descriptor exits.

# lock FILE waits for an exclusive lock, and holds it until the calling subshell ends.
lock() { exec 9>"$1" && flock 9; }

# macOS has no flock command, but its Perl makes the same system call. Usage: flock [-s|-xn] DESCRIPTOR.
if ! command -v flock >/dev/null; then
  flock() {
    perl -MFcntl=:flock -e '
      open(my $file, ">>&=", pop @ARGV) or die "flock: $!\n";
      my %modes = ("-x" => LOCK_EX, "-s" => LOCK_SH, "-xn" => LOCK_EX | LOCK_NB);
      flock($file, $modes{$ARGV[0] || "-x"}) or exit 1' -- "$@"
  }
fi
