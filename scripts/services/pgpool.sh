# Pgpool-II, which sends every read that it can to a standby that lags by 2 s. Its servers listen on the next two ports.
variable=SETTLE_PGPOOL_DSN suite=sid port=21560
[[ $docker == no ]] || unavailable="it has no container"
source "$scripts/services/kinds/postgresql.sh"
source "$scripts/services/kinds/pgpool.sh"
