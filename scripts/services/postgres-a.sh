# The primary of postgres-cluster.
variable=SETTLE_POSTGRES_A_DSN suite=sid port=21548
source "$scripts/services/kinds/postgresql.sh"
