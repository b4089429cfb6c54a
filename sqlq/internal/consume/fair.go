package consume

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/pick"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file runs the claims of a table with FairBy. [pick.Fair] decides on them.

var fairTask = outage.Task{Name: "finding the tenants of a fair queue", Effect: "jobs start in their usual order"}

// maxWeight keeps the wait of a higher priority bounded, because that grows with the largest weight.
const maxWeight = 1000

// checkWeights validates Table.FairWeights.
func checkWeights(l *schema.Layout, source string) error {
	if len(l.FairWeights) > 0 && l.FairBy == "" {
		return schema.ConfigError(source, "FairWeights", "the queue is not fair, so it has no tenants to weigh",
			"add app.FairBy(control.ByKey) or set Table.FairBy, or remove the weights")
	}
	for _, tenant := range slices.Sorted(maps.Keys(l.FairWeights)) {
		if weight := l.FairWeights[tenant]; weight < 1 || weight > maxWeight {
			return schema.ConfigError(source, "FairWeights", fmt.Sprintf("%q has the weight %d", tenant, weight),
				fmt.Sprintf("use a weight from 1 to %d; to run jobs strictly before or after others, give them a priority", maxWeight))
		}
	}
	return nil
}

// fairField validates Table.FairBy and its weights, and returns the field that it names.
func fairField(l *schema.Layout, source string) (pick.Field, error) {
	if err := checkWeights(l, source); err != nil {
		return "", err
	}
	invalid := func(reason, fix string) (pick.Field, error) {
		return "", schema.ConfigError(source, "FairBy", reason, fix)
	}
	header, byHeader := strings.CutPrefix(l.FairBy, "header:")
	role := schema.RoleHeaders
	switch {
	case l.FairBy == "":
		return "", nil
	case l.FairBy == "key":
		header = ""
		role = schema.RoleKey
	case l.FairBy == "type":
		header = settle.HeaderType
	case !byHeader || header == "":
		return invalid("it names no field", `use "key", "type" or "header:" followed by a name`)
	}
	switch {
	case l.FIFO:
		return invalid("a FIFO table fixes the order of its claims", "remove FairBy; FIFO already runs one job of each key at a time")
	case !schema.CanExclude(l):
		return invalid("it needs the Lease form with the built-in claim and a RetryAfter column", "use sqlq.Jobs or sqlq.Standard, or give each tenant a queue")
	case !l.Has(role):
		return invalid("the table has no column for that field", "set Table.Key or Table.Headers, and migrate the table")
	}
	return pick.Field(header), nil
}

// claimFairly is like claimInOrder, but lets the tenants take turns while there is a backlog.
func (s *claims) claimFairly(ctx context.Context, n int) (rows []*row, err error) {
	listed, err := s.variants.Load().listed()
	if err != nil {
		s.checks.fair.Record(ctx, s.reg.Logger, fairTask, err)
		return s.claimInOrder(ctx, n)
	}
	for {
		claim := s.nextFairClaim(ctx, n)
		if len(claim.IDs) > 0 {
			rows, err = s.claimListed(ctx, n, listed, claim.IDs)
		} else {
			rows, err = s.claimInOrder(ctx, claim.Limit)
		}
		jobs := make([]pick.Job, len(rows))
		for i, r := range rows {
			jobs[i] = r.picked()
		}
		if err == nil {
			s.fair.Claimed(claim, jobs)
		}
		if len(rows) > 0 || err != nil || len(claim.IDs) == 0 {
			return rows, err
		}
	}
}

// nextFairClaim returns the next claim, and logs what keeps the queue from being fair.
func (s *claims) nextFairClaim(ctx context.Context, n int) pick.Claim {
	claim, err := s.fair.Next(ctx, n)
	if err == nil && len(claim.IDs) > 0 || err != nil && s.queue.DB.Answered(err) { // the claim reports an outage
		s.checks.fair.Record(ctx, s.reg.Logger, fairTask, err)
	}
	if claim.FieldMissing {
		s.reg.Logger.WarnContext(ctx, "no waiting job has the FairBy field", "fair_by", s.layout.FairBy, "effect", fairTask.Effect,
			"hint", "set that key or header when you enqueue; header names are case-sensitive")
	}
	return claim
}
