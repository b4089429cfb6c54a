package hook

// This file has the values of ConfigError.Setting on which settle's own code branches. Custom
// sources return the same texts, so the values must not change.

const (
	// SettingAfter marks an invalid position of a page.
	SettingAfter = "After"
	// SettingDatabase marks a fault of the server, the login or the privileges.
	SettingDatabase = "database"
	// SettingGroup marks a wrong queue column or consumer group.
	SettingGroup = "Group"
	// SettingKind marks a wrong type of queue or exchange.
	SettingKind = "Kind"
	// SettingMaxCrashes marks a source that cannot count crashes. The app then runs it without that default.
	SettingMaxCrashes = "MaxCrashes"
	// SettingTopic marks a topic that is missing, forbidden or invalid.
	SettingTopic = "Topic"
)
