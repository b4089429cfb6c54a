// Package admin reads and changes the rows of a queue table outside of publishing and consuming.
// Package engine forwards its public methods to a [Queue].
//
//   - messages.go, lookup.go and unique_holds.go find messages and held unique keys.
//   - message_changes.go changes one message, and cancel.go asks its consumer to cancel it.
//   - jobs*.go implement the job browser, which is described below.
//   - dead_letters*.go list, redrive and delete dead letters.
//   - depth.go counts rows, and retention*.go delete old ones.
//
// The package may import settle, sqlq, deadletter, driver, schema and consume. It must not import
// engine.
//
// # The job browser
//
// The browser lists, counts and changes jobs by state, on tables with millions of rows. It has only the
// indexes that claims and retention need, and no statement may be long. A search therefore reads an index
// in steps, stops at a time limit, and returns a cursor. SQL may skip rows that cannot match
// (jobs_exact.go), but Go decides (jobs_match.go), so the result is the same on every database.
//
// A search is built from four things:
//
//   - A stream is one ordered range of an index, with a position in it (jobs_scan.go). The ready jobs of
//     priority 5, by due time and id, are a stream. A state has a stream for each priority.
//     jobs_search.go merges the streams into a page, and the cursor holds their positions.
//   - A span is a part of a stream that every database reads as a plain index range. The rows after
//     (due, id) are two spans: the same due time with a higher id, and then the later due times.
//   - A window is the next 1,024 to 16,384 rows of a stream (jobs_window.go). A condition that no index
//     serves, such as a job type, is applied to one window at a time. A rare match thus never makes a
//     statement long, and the position advances even if nothing matches.
//   - A survey is what one call has read about all groups of a table (jobs_table_survey.go). It counts each
//     group's rows, up to a limit. Package action decides which rows of a group are covered or skipped.
//     A list of all queues then reads the covered groups as one stream, by descending id
//     (jobs_table.go). A selection for an action reads one group after the other (jobs_table_select.go).
//
// For example, a search for Order=10444 among ready jobs takes the stream of the highest priority. It finds
// the end of the next window in the index, and reads from the spans up to there the rows whose body may
// contain 10444. Go parses those bodies, and jobs_load.go reads the details of the matches.
//
// A change takes the row ids that a search has selected. jobs_change.go locks 100 rows at a time and checks
// their states again, and jobs_change_set.go writes them together. Counts have their own bounded queries, in
// jobs_counts.go and jobs_table_totals.go.
//
// # Marks
//
// The package uses "mark" for two things. In jobs_marks.go, it is what a row's columns show: that the
// row is live, that it is a dead letter, or neither. Elsewhere it is the prefix of the Cause column
// that identifies a FIFO row which waits for a retry; see package schema.
package admin
