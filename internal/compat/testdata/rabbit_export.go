package rabbit

// DeclaredArguments returns the arguments with which q is declared on RabbitMQ 4. AMQP cannot read them
// back, so generate.sh adds this file to the release's package.
func DeclaredArguments(q Queue) map[string]any { return q.arguments(version{major: 4}) }
