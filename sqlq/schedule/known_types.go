package schedule

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file stores which job types a process enqueues and handles. A process that starts later can then see that
// an earlier one handles its type, so the order in which two versions start does not matter.

const (
	// typesPrefix begins the id of a row that lists the traits of job types. The processes whose entries
	// have the same job types form a group, and add to the same lists.
	typesPrefix = startPrefix + `\types `
	typesPerRow = 19

	listEnqueued = "enqueues"
	listHandled  = "handles"
)

// typeLists has sets of traits under listEnqueued and listHandled.
type typeLists map[string]map[string]bool

func (l typeLists) add(list, trait string) {
	if l[list] == nil {
		l[list] = make(map[string]bool)
	}
	l[list][trait] = true
}

func (l typeLists) has(trait string) bool { return l[listEnqueued][trait] || l[listHandled][trait] }

// knownTypes has the job types of this process and of the groups in the table. It finds them at their first use.
type knownTypes struct {
	own    func() typeLists
	stored func() map[string]typeLists // by group
}

func (r *runner) knownTypes(ctx context.Context, rows rowIndex) *knownTypes {
	return &knownTypes{sync.OnceValue(func() typeLists { return r.ownTypes(ctx) }), sync.OnceValue(rows.storedTypes)}
}

// ownTypes returns the job types of the entries, and of the routers of the runtime that runs the scheduler. A
// former name counts as handled.
func (r *runner) ownTypes(ctx context.Context) typeLists {
	own := typeLists{}
	for _, p := range r.current() {
		sample := r.sampleOf(p)
		if sample.jobType != "" {
			own.add(listEnqueued, typeTrait(sample.jobType))
		}
		for _, name := range sample.formerNames {
			own.add(listHandled, typeTrait(name))
		}
	}
	if rt, ok := symptom.Runtime(ctx).(*settle.Runtime); ok {
		for _, sub := range rt.Subscriptions() {
			_, types := sub.AttemptLimits()
			for name := range types {
				own.add(listHandled, typeTrait(name))
			}
		}
	}
	maps.DeleteFunc(own[listHandled], func(trait string, _ bool) bool { return own[listEnqueued][trait] })
	return own
}

func (x rowIndex) storedTypes() map[string]typeLists {
	groups := make(map[string]typeLists)
	for id := range x.under(typesPrefix) {
		fields := strings.Fields(strings.TrimPrefix(id, typesPrefix))
		for i := 2; i < len(fields); i++ {
			if groups[fields[0]] == nil {
				groups[fields[0]] = typeLists{}
			}
			groups[fields[0]].add(fields[1], fields[i])
		}
	}
	return groups
}

// relates reports whether this process knows the other job type, or a process that enqueues the other has known
// this process's own.
func (k *knownTypes) relates(own, other string) bool {
	if k.own().has(other) {
		return true
	}
	for _, group := range k.stored() {
		if group[listEnqueued][other] && group.has(own) {
			return true
		}
	}
	return false
}

// missingRows returns the rows that complete the lists of this process's group. A single job type needs none.
func (k *knownTypes) missingRows(now time.Time) (added [][]any) {
	own := k.own()
	if len(own[listEnqueued]) == 0 || len(own[listEnqueued])+len(own[listHandled]) == 1 {
		return nil
	}
	group := digest(strings.Join(slices.Sorted(maps.Keys(own[listEnqueued])), " "))
	for _, list := range []string{listEnqueued, listHandled} {
		missing := slices.DeleteFunc(slices.Sorted(maps.Keys(own[list])), k.stored()[group].has)
		for traits := range slices.Chunk(missing, typesPerRow) {
			added = append(added, []any{typesPrefix + group + " " + list + " " + strings.Join(traits, " "), formatTime(now)})
		}
	}
	return added
}
