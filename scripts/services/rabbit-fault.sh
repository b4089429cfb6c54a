# A second RabbitMQ of the newest kind, for the tests that restart it, kill it or raise its alarms: no other test is hurt.
variable=SETTLE_RABBIT_FAULT_URL suite=sid port=21440
# It also accepts OAuth 2 tokens, for the tests of rotating credentials.
plugins=rabbitmq_auth_backend_oauth2 advanced=$scripts/services/rabbit-oauth.config
source "$scripts/services/kinds/rabbitmq.sh"
