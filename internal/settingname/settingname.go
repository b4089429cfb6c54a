// Package settingname has the values of ConfigError.Setting on which settle's own code branches. Custom
// sources return the same texts, so the values must not change.
package settingname

const (
	// After marks an invalid position of a page.
	After = "After"
	// Database marks a fault of the server, the login or the privileges.
	Database = "database"
	// Group marks a wrong queue column or consumer group.
	Group = "Group"
	// Kind marks a wrong type of queue or exchange.
	Kind = "Kind"
	// MaxCrashes marks a source that cannot count crashes. The app then runs it without that default.
	MaxCrashes = "MaxCrashes"
	// Topic marks a topic that is missing, forbidden or invalid.
	Topic = "Topic"
)
