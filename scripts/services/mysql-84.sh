# MySQL 8.4, from conda-forge.
source "$scripts/services/mysql.sh"
variable=SETTLE_MYSQL_84_DSN conda='mysql-server=8.4 mysql-client=8.4' port=21584
