# RabbitMQ, the newest in Debian sid: 4.3 when this was written.
variable=SETTLE_RABBIT_URL suite=sid port=21430
plugins=rabbitmq_management api_port=21433
source "$scripts/services/kinds/rabbitmq.sh"
