package schema

import (
	"fmt"

	"github.com/settlemq/settle"
)

// QueueName returns the name of a queue in errors and logs. group may be empty.
func QueueName(d Dialect, table, group string) string {
	name := fmt.Sprintf("%s: table %q", d.Name(), table)
	if group != "" {
		name += fmt.Sprintf(", group %q", group)
	}
	return name
}

// PlaceOf returns the place of the table's queue.
func PlaceOf(t *Table, d Dialect) settle.Place {
	p := settle.Place{Broker: d.Name(), Queue: t.Name, Control: t.ControlName}
	if home := KeyOf(t, d).Schema; t.Schema != "" && (p.Broker != "sqlite" || home != "main") { // "main" is SQLite's fixed default
		p.Schema = home
	}
	if t.GroupValue != "" {
		p.Queue += "/" + t.GroupValue
		if p.Control != "" {
			p.Control += "/" + t.GroupValue
		}
	}
	return p
}
