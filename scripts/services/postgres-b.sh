# The streaming standby of postgres-cluster. Each start copies the primary again, which undoes a promotion.
variable=SETTLE_POSTGRES_B_DSN suite=sid port=21549 primary_port=21548
source "$scripts/services/kinds/postgresql.sh"
