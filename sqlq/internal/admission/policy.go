package admission

import (
	"slices"
	"time"
)

// Class is the purpose of a call. A class that is declared earlier gets a free slot first. The calls of one
// class get slots in order of arrival.
type Class uint8

const (
	// Lease keeps or finishes running jobs: a settlement, or the renewal of leases or of permits.
	Lease Class = iota
	// Claim starts work on a busy queue.
	Claim
	// App is a call of the application, such as a publish. It is the class of a context without a [Call].
	App
	// Poll is short and must be on time, such as a check for new work or a heartbeat.
	Poll
	// Start is a chore that each queue needs before it runs. If it is late (see [policy.markLate]), it may
	// use the whole pool. Queues in separate tables, and those of a pool whose sessions vary, share no
	// statement of their starts, so many of them would otherwise start slowly.
	Start
	// Chore is other background work, such as a count.
	Chore
	// Purge is a chore that deletes old rows. It can wait indefinitely. Purges never run concurrently.
	Purge
	classCount
)

const (
	// Every rotateEvery-th slot goes to the waiting classes in rotation, so that none starves.
	rotateEvery = 4
	// overdueAfter is the running time after which a call is overdue: a lock or a dead connection may be
	// blocking it, so other calls stop waiting for it.
	overdueAfter = time.Second
	// unlimitedPool is the size that the rules assume for a pool without a limit.
	unlimitedPool = 16
)

// ticket is a call that waits for a slot or has one.
type ticket struct {
	Call
	table    *table        // nil without Call.Table
	arrived  time.Time     // when it began to wait
	due      time.Time     // when a poll or a chore should have finished
	passed   int           // the value of policy.admitted for its class when it arrived
	late     bool          // it may run although its lane is busy; see [policy.markLate]
	admitted time.Time     // zero unless it has a slot
	overflow bool          // its slot is one of the additional ones for the class Lease
	ready    chan struct{} // closed on admission; nil unless it has had to wait
}

// table tracks the calls on one database table, to detect that the table is locked.
type table struct {
	running [classCount]int // the slots that its calls hold, by class
	slots   int             // the sum of running
	asking  int             // its running statements that should be short; see [Statement.isTimed]
	silent  time.Time       // since when those statements have had no timely response, or zero
}

// policy decides which waiting ticket gets the next slot. The mutex of its [Line] guards it.
type policy struct {
	size        int // of the pool; 0 is unlimited
	overflow    int // additional slots that only the class Lease may use
	waiting     [classCount][]*ticket
	late        [classCount]int // the number of waiting tickets that are late
	running     []*ticket
	overflowing int             // the number of running tickets that have an additional slot
	admitted    [classCount]int // the number of tickets that have ever got a slot
	grants      int             // the number of slots ever granted, without the additional ones
	rotation    Class           // the class that got the last slot by rotation
}

// lane returns the class that names the lane of c. Start, Chore and Purge share the lane Chore.
func (c Class) lane() Class {
	if c > Poll {
		return Chore
	}
	return c
}

// arrive adds a ticket to the line.
func (p *policy) arrive(t *ticket) {
	t.passed = p.admitted[t.Class]
	p.waiting[t.Class] = append(p.waiting[t.Class], t)
}

// admit gives a slot to the next ticket and returns it. It returns nil if all have to wait.
func (p *policy) admit(now time.Time) *ticket {
	rotates := p.grants%rotateEvery == rotateEvery-1
	for i := range classCount {
		class := i
		if rotates {
			class = (p.rotation + 1 + i) % classCount
		}
		t := p.first(class, now)
		if t == nil {
			continue
		}
		if t.overflow = p.free(Claim) <= 0; t.overflow {
			p.overflowing++
		} else {
			p.grants++
			if rotates {
				p.rotation = class
			}
		}
		p.withdraw(t)
		t.admitted = now
		p.running = append(p.running, t)
		p.admitted[class]++
		t.table.count(class, 1)
		return t
	}
	return nil
}

// withdraw removes a ticket that waits.
func (p *policy) withdraw(t *ticket) {
	p.waiting[t.Class] = remove(p.waiting[t.Class], t)
	if t.late {
		p.late[t.Class]--
	}
}

// release frees the slot of a ticket.
func (p *policy) release(t *ticket) {
	p.running = remove(p.running, t)
	t.admitted = time.Time{}
	if t.overflow {
		p.overflowing--
	}
	t.table.count(t.Class, -1)
}

// first returns the earliest ticket of a class that may have a slot now, or nil.
func (p *policy) first(class Class, now time.Time) *ticket {
	if len(p.waiting[class]) == 0 || p.free(class) <= 0 {
		return nil
	}
	busy, full := p.laneState(class, now)
	if busy && p.late[class] == 0 || full && (class != Start || p.late[class] == 0) {
		return nil
	}
	for _, t := range p.waiting[class] {
		if (t.late || !busy && !full) && p.tableAllows(t, now) {
			return t
		}
	}
	return nil
}

// free returns the number of free slots for a class.
func (p *policy) free(class Class) int {
	switch {
	case p.size == 0:
		return unlimitedPool
	case class == Lease:
		return p.size + p.overflow - len(p.running)
	}
	return p.size + p.overflowing - len(p.running)
}

// laneState reports whether the lane of a class can take another call. It keeps background work on few
// connections: normally one poll and one chore run at a time.
//
// The lane is busy while it runs a call that is not overdue. Only late tickets may then start. The lane is
// full if it holds half of the pool, plus one slot for polls. Only a late Start may then start. For a purge,
// the lane is also full while another purge runs. The classes before Poll have no such limits.
func (p *policy) laneState(class Class, now time.Time) (busy, full bool) {
	if class < Poll {
		return false, false
	}
	most := p.size / 2
	if p.size == 0 {
		most = unlimitedPool / 2
	}
	if class == Poll {
		most++
	}
	running := 0
	for _, t := range p.running {
		if t.Class.lane() == class.lane() {
			running++
			busy = busy || now.Sub(t.admitted) < overdueAfter
			full = full || running >= most || t.Class == Purge && class == Purge
		}
	}
	return busy, full
}

// tableAllows reports whether the table of t may take another slot. It keeps the calls on a locked table from
// occupying the whole pool.
//
// A table that has not responded for overdueAfter runs only one poll at a time. If it already holds two slots,
// it does not get the last free one. The application's calls have no time limit, so in a pool of more than
// two connections, those on one table never hold every slot, even while the table responds.
func (p *policy) tableAllows(t *ticket, now time.Time) bool {
	of := t.table
	switch {
	case of == nil:
		return true
	case t.Class == App && p.size > 2 && of.running[App] >= p.size-1:
		return false
	case !of.isSilent(now):
		return true
	case t.Class == Poll && of.running[Poll] > 0:
		return false
	}
	return p.free(t.Class) > 1 || of.slots < 2
}

// markLate flags the waiting polls and chores that would miss their due time if their lane kept running one
// call at a time. Purges are never late.
//
// It estimates the time per call from the admissions of the ticket's class since the ticket arrived. The ticket
// is late if all waiting calls of the class would take more than half of its remaining time. For example, ten
// waiting polls at 50 ms each take 500 ms, so a poll that is due in less than a second is late.
func (p *policy) markLate(now time.Time) {
	for class := Poll; class < Purge; class++ {
		for _, t := range p.waiting[class] {
			pace := now.Sub(t.arrived) / time.Duration(p.admitted[class]-t.passed+1)
			if !t.late && pace*time.Duration(len(p.waiting[class])) > t.due.Sub(now)/2 {
				t.late = true
				p.late[class]++
			}
		}
	}
}

// dependsOnTime reports whether a poll or a chore is waiting. Such a ticket can get a slot without any other
// event, because it becomes late or a running call becomes overdue.
func (p *policy) dependsOnTime() bool {
	return slices.ContainsFunc(p.waiting[Poll:], func(all []*ticket) bool { return len(all) > 0 })
}

// count adds n to the slots of a class. t may be nil.
func (t *table) count(class Class, n int) {
	if t != nil {
		t.running[class] += n
		t.slots += n
	}
}

// ask records that a statement that should be short was sent to the server.
func (t *table) ask(now time.Time) {
	t.asking++
	if t.silent.IsZero() {
		t.silent = now
	}
}

// isSilent reports whether the table has not responded for overdueAfter.
func (t *table) isSilent(now time.Time) bool {
	return !t.silent.IsZero() && now.Sub(t.silent) >= overdueAfter
}

// answer records the end of such a statement. unblocked means that it succeeded, or failed quickly on a table that
// was not silent. Only then does the table count as responding, because any other failure may be a timeout.
func (t *table) answer(unblocked bool, now time.Time) {
	t.asking--
	switch {
	case !unblocked:
	case t.asking > 0:
		t.silent = now
	default:
		t.silent = time.Time{}
	}
}

func remove(all []*ticket, t *ticket) []*ticket {
	at := slices.Index(all, t)
	return slices.Delete(all, at, at+1)
}
