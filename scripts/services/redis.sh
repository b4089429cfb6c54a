# Redis of Debian sid, for asynq in the benchmarks. It writes nothing to disk.
variable=SETTLE_REDIS_URL suite=sid port=21679
source "$scripts/services/kinds/redis.sh"
