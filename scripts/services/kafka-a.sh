# A node of kafka-cluster: started with it, killed and started again by itself.
variable=SETTLE_KAFKA_A_ADDR version=4.4.0 port=21760 node=1
voters=1@127.0.0.1:21761,2@127.0.0.1:21771,3@127.0.0.1:21781
source "$scripts/services/kinds/kafka.sh"
