package main

import "slices"

// parts are what there is to measure, in the order of the report.
var parts = slices.Concat(
	[]part{runtimePart, sqlitePart, postgresPart, mysqlPart, mariadbPart, rabbitPart, pulsarPart, outboxPart, oncePart, deadPart, queuesPart, processesPart, latencyPart},
	longParts(),
	[]part{bodiesPart, telemetryPart},
)
