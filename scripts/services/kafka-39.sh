# Kafka 3.9: the oldest that is supported.
variable=SETTLE_KAFKA_39_ADDR version=3.9.1 port=21750
source "$scripts/services/kinds/kafka.sh"
