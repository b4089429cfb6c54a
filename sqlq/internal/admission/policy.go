package admission

import (
	"slices"
	"time"
)

// Class is the purpose of a call. Classes go in this order, and the calls of one class by arrival.
type Class uint8

const (
	// Lease keeps or ends work that has begun: a settlement, a renewal, or the sync of held permits.
	Lease Class = iota
	// Claim starts work on a busy queue.
	Claim
	// App is a call of the application, such as a publish. It is the class of a context without a [Call].
	App
	// Poll is short and must be on time, such as a check for new work or a heartbeat.
	Poll
	// Start is a chore that each queue needs before it runs. If it is late, it may use the whole pool.
	Start
	// Chore is other background work, such as a count.
	Chore
	// Purge is a chore that is never late. Purges never run concurrently.
	Purge
	classCount
)

const (
	// Every rotateEvery-th slot goes to the waiting classes in rotation, so that none starves.
	rotateEvery = 4
	// overdueAfter is the time after which a call may be blocked by a lock or a silent connection.
	overdueAfter = time.Second
	// unlimitedPool stands in for the size of a pool without a limit, where a rule needs half of it.
	unlimitedPool = 16
)

// ticket is a call that waits for a slot or has one.
type ticket struct {
	Call
	table    *table        // nil without Call.Table
	arrived  time.Time     // in the line
	due      time.Time     // when it must have ended
	passed   int           // policy.admitted of its class when it arrived
	late     bool          // it does not wait for the other calls of its lane
	admitted time.Time     // zero unless it has a slot
	overflow bool          // its slot is one of policy.overflow
	ready    chan struct{} // closed on admission; nil unless it has had to wait
}

// table is what the calls for one table have in common.
type table struct {
	running [classCount]int
	slots   int       // the sum of running
	asking  int       // statements at the server that should be short
	silent  time.Time // since when all of them seem blocked, or zero
}

// policy is the state of a line. Its owner guards it.
type policy struct {
	size        int // of the pool; 0 is unlimited
	overflow    int // further slots for the class Lease
	waiting     [classCount][]*ticket
	late        [classCount]int // among waiting
	running     []*ticket
	overflowing int             // among running
	admitted    [classCount]int // so far
	grants      int             // of the slots of the pool itself
	rotation    Class           // the class that has last had its turn in the rotation
}

// lane returns Poll for polls, Chore for all chores, and otherwise the class.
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

// laneState keeps background work on few connections. Polls run one at a time, and so do chores: a lane is
// busy while it has a call that is not overdue. It is full with half of the pool, or one more for polls.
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

// tableAllows keeps a locked table from holding up the others. While a table does not answer, it runs one
// poll at a time, and does not get the last slot in addition to two others. The application's calls have
// no time limit, so those of one table always leave a slot.
func (p *policy) tableAllows(t *ticket, now time.Time) bool {
	of := t.table
	switch {
	case of == nil:
		return true
	case t.Class == App && p.size > 2 && of.running[App] >= p.size-1:
		return false
	case of.silent.IsZero() || now.Sub(of.silent) < overdueAfter:
		return true
	case t.Class == Poll && of.running[Poll] > 0:
		return false
	}
	return p.free(t.Class) > 1 || of.slots < 2
}

// markLate finds the polls and chores that cannot wait for their lane. A ticket is late if, at the pace
// since its arrival, its class would need more than half of the time that the ticket has left.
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

// dependsOnTime reports whether the passing of time alone can admit a ticket.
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

// ask records that a statement was sent.
func (t *table) ask(now time.Time) {
	t.asking++
	if t.silent.IsZero() {
		t.silent = now
	}
}

// answer records the end of a statement. A table stays silent until one is not blocked.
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
