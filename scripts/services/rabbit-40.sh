# RabbitMQ 4.0, from Debian 13.
variable=SETTLE_RABBIT_40_URL suite=trixie port=21400
source "$scripts/services/kinds/rabbitmq.sh"
