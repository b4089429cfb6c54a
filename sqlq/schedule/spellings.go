package schedule

import (
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// This file coordinates the spellings of one entry. The table has a row per name and spelling of the times.
// To publish an instant once per name, a scheduler skips the instants that a sibling row has passed, and
// advances the sibling rows in the transaction that publishes.

// sibling is the row of the same entry name under another spelling.
type sibling struct {
	id    string
	stamp stamp
	last  time.Time
	when  When // nil if the spelling cannot be parsed, as for a custom When
}

// siblings returns the other rows of p's name. It leaves out rows whose time is invalid or
// in the future: a row that no scheduler uses any more must not stop the entry.
func (p *entryState) siblings(known map[string]stamp, now time.Time) (all []sibling) {
	prefix := escape(p.Name + separator)
	for id, s := range known {
		spelling, ok := strings.CutPrefix(id, prefix)
		// The row "a: b: @daily" does not belong to the name "a".
		if !ok || id == p.id || !isEntryRow(id) || strings.Contains(spelling, separator) {
			continue
		}
		if last, err := s.time(); err == nil && last.Sub(now) <= missedAfter {
			all = append(all, sibling{id: id, stamp: s, last: last, when: p.parse(spelling)})
		}
	}
	return all
}

// parse restores a When of this package from its spelling in the table, or returns nil.
func (p *entryState) parse(spelling string) When {
	if w, ok := p.parsed[spelling]; ok {
		return w
	}
	text, _ := strconv.Unquote(`"` + spelling + `"`)
	var candidates []When
	if fields := strings.Fields(text); len(fields) == 2 && fields[0] == "every" {
		d, _ := time.ParseDuration(fields[1])
		candidates = append(candidates, Every(d))
	} else if n := len(fields); n > 0 {
		candidates = append(candidates, Cron(text, ""))
		for _, zone := range p.zones(fields[n-1]) {
			candidates = append(candidates, Cron(strings.Join(fields[:n-1], " "), zone))
		}
	}
	var w When
	if i := slices.IndexFunc(candidates, func(w When) bool { return validateWhen(w) == nil }); i >= 0 {
		w = candidates[i]
	}
	if p.parsed == nil {
		p.parsed = make(map[string]When)
	}
	p.parsed[spelling] = w
	return w
}

// zones returns the likely names of a time zone that the table stores in lower case.
func (p *entryState) zones(lower string) []string {
	if c, ok := p.When.(*cronWhen); ok && strings.EqualFold(c.loc.String(), lower) {
		return []string{c.loc.String()}
	}
	title := []rune(lower)
	for i := range title {
		if i == 0 || !unicode.IsLetter(title[i-1]) {
			title[i] = unicode.ToUpper(title[i])
		}
	}
	upper := strings.ToUpper(lower)
	return []string{string(title), upper, strings.Replace(upper, "ETC/", "Etc/", 1), strings.Replace(string(title), "Us/", "US/", 1)}
}

// times returns the sibling's instants. An unknown spelling is assumed to have those of own.
func (s *sibling) times(own When) When {
	if s.when == nil {
		return own
	}
	return s.when
}

// includes reports whether at is an instant of w.
func includes(w When, at time.Time) bool { return w.Next(at.Add(-1)).Equal(at) }

// unpublished returns the slots that no sibling has passed or replaced. A last time that is not an instant
// records when the sibling began, so it has passed nothing.
func (p *entryState) unpublished(rows map[string]stamp, slots []time.Time, siblings []sibling) []time.Time {
	return slices.DeleteFunc(slices.Clone(slots), func(at time.Time) bool {
		return slices.ContainsFunc(siblings, func(s sibling) bool {
			passed := !at.After(s.last) && includes(s.times(p.When), at) && includes(s.times(p.When), s.last)
			return passed || p.replaces(rows, s, at)
		})
	})
}

// replaces reports whether a sibling has run in place of an instant, as before the rollback of a deploy that
// changed the times. The instant precedes this process, so the entry has not missed it while it was deployed.
//
// The sibling's last run also stands for later instants, until its next instant is the better match. If those
// two are on different dates, the date decides, so that each day has one run. Otherwise the distance does.
func (p *entryState) replaces(rows map[string]stamp, s sibling, at time.Time) bool {
	if !p.hasRun(rows, s) && s.when != nil { // it may have run before it began to skip
		s.last = rows[lastRow(p.Name)].happened()
	}
	if at.After(p.startedAt) || !s.last.After(rows[p.id].orZero()) || !p.hasRun(rows, s) {
		return false
	}
	next := s.times(p.When).Next(s.last)
	if !at.After(s.last) || !at.Before(next) {
		return !at.After(s.last)
	}
	zone := time.UTC
	if c, ok := p.When.(*cronWhen); ok {
		zone = c.loc
	}
	sameDate := func(t time.Time) bool { return t.In(zone).Format(time.DateOnly) == at.In(zone).Format(time.DateOnly) }
	if sameDate(s.last) != sameDate(next) {
		return sameDate(s.last)
	}
	return at.Sub(s.last) <= next.Sub(at)
}

// change moves the last time of a row, provided that it is still from. If to is zero, it only locks
// and checks the row.
type change struct {
	id   string
	from stamp
	to   time.Time
	// before, if not zero, is the database's time from which the change only locks and checks the row.
	before time.Time
	// unlocked checks the row without locking it. to must be zero.
	unlocked bool
	// afterwards, if set, replaces the other fields. It returns the row's time once the messages are published,
	// or zero to keep it. The row is not checked, and may be missing.
	afterwards func(publication) time.Time
}

// changes advance p's own row, and each sibling to the last slot that it shares. They are sorted
// so that all schedulers lock rows in the same order.
func (p *entryState) changes(own change, slots []time.Time, siblings []sibling) []change {
	all := []change{own}
	for _, s := range siblings {
		for _, at := range slices.Backward(slots) {
			if at.After(s.last) && includes(s.times(p.When), at) {
				if !p.covers(s, at) {
					at = time.Time{} // it has other instants to publish first, and skips ours then
				}
				all = append(all, change{id: s.id, from: s.stamp, to: at})
				break
			}
		}
	}
	slices.SortFunc(all, func(a, b change) int { return strings.Compare(a.id, b.id) })
	return all
}

// maxCompared bounds the number of instants on which two spellings are compared.
const maxCompared = 400

// covers reports whether the sibling's pending instants before until are all instants of p.
func (p *entryState) covers(s sibling, until time.Time) bool {
	w := s.times(p.When)
	for at, n := w.Next(s.last), 0; !at.IsZero() && at.Before(until) && n < maxCompared; at, n = w.Next(at), n+1 {
		if !includes(p.When, at) {
			return false
		}
	}
	return true
}

// start returns the last time of a new row. A respelled entry continues where its sibling stopped.
// An entry with new times begins now.
func (p *entryState) start(siblings []sibling, now time.Time) time.Time {
	var start time.Time
	for _, s := range siblings {
		if s.when != nil && s.last.After(start) && sameTimes(s.when, p.When, s.last) {
			start = s.last
		}
	}
	if start.IsZero() {
		return now
	}
	return start
}

func sameTimes(a, b When, after time.Time) bool {
	for range maxCompared {
		next := a.Next(after)
		if !next.Equal(b.Next(after)) {
			return false
		}
		after = next
		if next.IsZero() {
			break
		}
	}
	return true
}
