# RabbitMQ 3.13, from conda-forge.
variable=SETTLE_RABBIT_313_URL conda='rabbitmq-server=3.13' port=21313
source "$scripts/services/kinds/rabbitmq.sh"
