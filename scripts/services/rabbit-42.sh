# RabbitMQ 4.2, from conda-forge.
variable=SETTLE_RABBIT_42_URL conda='rabbitmq-server=4.2' port=21420
source "$scripts/services/kinds/rabbitmq.sh"
