# A node of kafka-cluster: started with it, killed and started again by itself.
variable=SETTLE_KAFKA_B_ADDR version=4.4.0 port=21770 node=2
voters=1@127.0.0.1:21761,2@127.0.0.1:21771,3@127.0.0.1:21781
source "$scripts/services/kinds/kafka.sh"
