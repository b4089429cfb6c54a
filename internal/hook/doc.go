// Package hook has what the runtime, job, app and the SQL packages pass to each other without exporting
// it. It does not import package settle, so that the runtime can import it.
package hook
