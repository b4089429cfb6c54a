package postgres

import (
	"context"
	"errors"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file recognizes a duplicate key that a sequence has generated.

// keySequenceSQL finds a sequence that fills a key column of index $2 in schema $1, as an identity or
// a default. It returns the sequence's name, and the statement that advances it. A sequence that was
// never used has not generated the key. The CASE repeats the join, so that no other sequence is read.
const keySequenceSQL = `
	SELECT sequence.identity, format('SELECT setval(%L, max(%I)) FROM %s', sequence.identity, a.attname, owner.identity)
	FROM pg_namespace AS n
	JOIN pg_class AS x ON x.relnamespace = n.oid
	JOIN pg_index AS i ON i.indexrelid = x.oid
	JOIN pg_attribute AS k ON k.attrelid = i.indrelid AND k.attnum = ANY (i.indkey[0:i.indnkeyatts - 1])
	JOIN pg_attribute AS a ON a.attrelid = coalesce(pg_partition_root(i.indrelid)::oid, i.indrelid) AND a.attname = k.attname
	CROSS JOIN LATERAL (
		SELECT d.objid FROM pg_depend AS d
		WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = a.attrelid AND d.refobjsubid = a.attnum AND d.deptype = 'i'
		UNION ALL
		SELECT d.refobjid FROM pg_attrdef AS f JOIN pg_depend AS d ON d.classid = 'pg_attrdef'::regclass AND d.objid = f.oid
		WHERE f.adrelid = a.attrelid AND f.adnum = a.attnum) AS used
	JOIN pg_sequence AS s ON s.seqrelid = used.objid
	CROSS JOIN pg_identify_object('pg_class'::regclass, s.seqrelid, 0) AS sequence
	CROSS JOIN pg_identify_object('pg_class'::regclass, a.attrelid, 0) AS owner
	WHERE n.nspname = $1::text::name AND x.relname = $2::text::name
		AND CASE WHEN s.seqrelid = used.objid AND has_sequence_privilege(s.seqrelid, 'SELECT, USAGE')
			THEN pg_sequence_last_value(s.seqrelid) IS NOT NULL ELSE true END
	LIMIT 1`

// LaggingSequence returns the sequence that generated the duplicate key of failure, if any, and the
// statement that advances it. The key may be in another table, which a trigger writes to.
func (dialect) LaggingSequence(ctx context.Context, ex driver.Execer, failure error) (name, fix string, err error) {
	if !hasCode(failure, codeDuplicateKey) {
		return "", "", nil
	}
	e := serverError(failure)
	if e.SchemaName == "" || e.ConstraintName == "" {
		return "", "", nil
	}
	rows, err := ex.Query(ctx, keySequenceSQL, e.SchemaName, e.ConstraintName)
	if err != nil {
		return "", "", err
	}
	if rows.Next() {
		err = rows.Scan(&name, &fix)
	}
	return name, fix, errors.Join(err, rows.Err(), rows.Close())
}
