module github.com/settlemq/settle/settlewatermill

go 1.27.0

replace github.com/settlemq/settle => ../

require (
	github.com/ThreeDotsLabs/watermill v1.5.3
	github.com/settlemq/settle v0.0.0-20270110084548-8cba4334bc68
	github.com/stretchr/testify v1.12.1
)

require (
	github.com/google/uuid v1.6.0 // indirect
	github.com/lithammer/shortuuid/v3 v3.0.7 // indirect
	github.com/oklog/ulid v1.3.1 // indirect
	github.com/pkg/errors v0.9.1 // indirect
	go.yaml.in/yaml/v3 v3.0.5 // indirect
	golang.org/x/time v0.16.0 // indirect
)
