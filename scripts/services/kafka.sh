# Kafka 4.4.
variable=SETTLE_KAFKA_ADDR version=4.4.0 port=21740
source "$scripts/services/kinds/kafka.sh"
