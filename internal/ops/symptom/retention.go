package symptom

// RetentionName returns the name of the service that deletes the old rows of the named source.
func RetentionName(source string) string { return source + ": retention" }
