package postgres

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the unique keys that open transactions hold. No query can see an uncommitted key, and a lock
// timeout does not name it. Only an insert of that key alone shows it, so the server tries each key in a
// subtransaction, and rolls that back.

// keyProbe is the block that does so. A block has no parameters and no result, so both are settings of the transaction.
//
// RAISE ends the subtransaction of a free key. If the table rejects the probe's row, the key also counts as free,
// and the publish then reports what is wrong.
const keyProbe = `DECLARE
	settle_key record;
	settle_locked integer[] := '{}';
BEGIN
	FOR settle_key IN SELECT * FROM json_to_recordset(current_setting('settle.wanted_keys')::json)
		AS k(at integer, id text, queue text, name text, locks boolean)
	LOOP
		BEGIN
			IF settle_key.locks THEN
				PERFORM 1 FROM %[1]s FOR NO KEY UPDATE NOWAIT;
			ELSE
				PERFORM 1 FROM %[1]s;
			END IF;
			IF NOT FOUND THEN
				%[2]s %[3]s DO NOTHING;
			END IF;
			RAISE 'free';
		EXCEPTION
			WHEN lock_not_available THEN settle_locked := settle_locked || settle_key.at;
			WHEN OTHERS THEN NULL;
		END;
	END LOOP;
	PERFORM set_config('settle.locked_keys', settle_locked::text, true);
END`

// probeParameters turns the parameters of [schema.HoldRow] into the fields of the block's record.
var probeParameters = strings.NewReplacer(":hold_id", "settle_key.id", ":hold_group", "settle_key.queue", ":unique", "settle_key.name", ":hold_for", "0")

// ProbeKeys implements [schema.KeyProber].
func (dialect) ProbeKeys(l *schema.Layout, keys []schema.WantedKey, locked func(index int)) ([]driver.Step, error) {
	var wanted []map[string]any
	for i, k := range keys {
		if k.Key != "" {
			wanted = append(wanted, map[string]any{"at": i, "id": schema.NewID(), "queue": k.Group, "name": k.Key, "locks": k.LocksHolder})
		}
	}
	encoded, err := json.Marshal(wanted)
	if err != nil || len(wanted) == 0 {
		return nil, err
	}
	holder := probeParameters.Replace(l.Ref() + " AS t WHERE " + l.HasKey(":hold_group"))
	block := fmt.Sprintf(keyProbe, holder, probeParameters.Replace(schema.HoldRow(l).Row()), onKey(l))
	return []driver.Step{
		{SQL: "SELECT set_config('settle.wanted_keys', $1, true) IS NULL", Args: []any{string(encoded)}},
		{SQL: "DO " + literal(block)},
		{SQL: "SELECT unnest(current_setting('settle.locked_keys')::integer[])", Rows: func(rows driver.Rows) error {
			for rows.Next() {
				var index int
				if err := rows.Scan(&index); err != nil {
					return err
				}
				locked(index)
			}
			return nil
		}},
	}, nil
}
