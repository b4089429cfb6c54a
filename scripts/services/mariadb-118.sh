# MariaDB 11.8, from Debian 13.
source "$scripts/services/mariadb.sh"
variable=SETTLE_MARIADB_118_DSN suite=trixie port=21618
