package control

import (
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
)

const (
	staleAfter = 2 * time.Minute // an older sample does not describe the present
	minChange  = 10              // messages; a smaller rise is noise
	depthLimit = symptom.CountLimit

	longestWindow = deadLetterWindow - time.Minute // that the samples of Fleet cover
)

// Trend is the direction of a backlog over the last 5 minutes, or since it last turned.
type Trend struct {
	// Known is false without two recent samples, and while a queue table has too many rows to count. It
	// is also false while delayed messages may explain a rise, because Pulsar counts them with the due ones.
	Known bool
	// Growing reports a rise that is more than noise: at least 10 messages and 2%, to a backlog that
	// takes the workers more than 10 s. If the rows are too many to count, it reports a rising age.
	Growing bool
	// Still reports a backlog that does not move: its workers are lost, stopped, paused or disconnected, or
	// have finished nothing for minutes. It does not depend on Known, and is false while Growing is true.
	Still bool
	// PerMinute is the change of the backlog. It is negative while the backlog shrinks.
	PerMinute float64
	// EmptyIn is the time until the queue is empty at that rate. It is 0 unless the backlog shrinks.
	EmptyIn time.Duration
}

// String describes the trend, as in "growing by 120 per minute" or "empty in about 4 min".
func (t Trend) String() string {
	switch {
	case t.Growing && t.Known:
		return fmt.Sprintf("growing by %.0f per minute", t.PerMinute)
	case t.Growing:
		return "growing"
	case t.Still:
		return "not moving"
	case !t.Known:
		return "unknown"
	case t.EmptyIn >= 2*time.Hour:
		return fmt.Sprintf("empty in about %.0f h", t.EmptyIn.Hours())
	case t.EmptyIn > 0:
		return fmt.Sprintf("empty in about %.0f min", max(t.EmptyIn.Minutes(), 1))
	}
	return "steady"
}

// sampleBefore returns the latest sample that is at least ago older than the last one.
func sampleBefore(samples []sample, ago time.Duration) (sample, bool) {
	for _, s := range slices.Backward(samples) {
		if samples[len(samples)-1].At.Sub(s.At) >= ago {
			return s, true
		}
	}
	return sample{}, false
}

// keepsGrowing reports whether the backlog rose in each third of the window, which an import does not.
func keepsGrowing(samples []sample, window time.Duration) bool {
	third := min(window, longestWindow) / 3
	later := samples[len(samples)-1]
	for i := range time.Duration(3) {
		earlier, found := sampleBefore(samples, (i+1)*third)
		// A short third may fall between two samples. A longer gap, as after a restart, shows no growth.
		between := earlier.At.Equal(later.At) && third <= rings[Hour].step+reportEvery
		if !found || !between && !rose(earlier, later) {
			return false
		}
		later = earlier
	}
	return true
}

func rose(earlier, later sample) bool {
	if *earlier.Backlog != depthLimit || *later.Backlog != depthLimit || earlier.Age == nil || later.Age == nil {
		return *later.Backlog > *earlier.Backlog
	}
	// The messages of an import were enqueued together, so their age rises almost as fast as time passes.
	aged := *later.Age - *earlier.Age
	return aged > 0 && aged < later.At.Sub(earlier.At)*9/10
}

// standsStill reports whether a countable backlog and its running jobs have not moved for the default time.
func standsStill(samples []sample) bool {
	earlier, found := sampleBefore(samples, symptom.DefaultAfter)
	if !found || *earlier.Backlog == depthLimit || progressedSince(samples, earlier.At) {
		return false
	}
	return !samples[len(samples)-1].depth().MovedSince(earlier.depth())
}

// trend returns the direction of the backlog. Delayed messages do not make it grow.
func (e *evidence) trend(now time.Time) Trend {
	t := trendOf(e.samples, e.Recent, now)
	switch {
	case t.Growing && e.Sampled.Sub(e.delayedAt) < time.Minute:
		return Trend{}
	case !t.Growing && e.isStill(now): // an earlier fall predicts nothing
		return Trend{Known: t.Known, Still: true, PerMinute: max(t.PerMinute, 0)}
	}
	return t
}

// isStill reports whether the queue has a backlog that no worker reduces.
func (e *evidence) isStill(now time.Time) bool {
	consumes := func(q WorkerQueue) bool { return q.State == settle.StateOpen.String() && !q.Breaker }
	switch {
	case e.Backlog == nil || *e.Backlog == 0 || now.Sub(e.Sampled) > staleAfter:
		return false
	case e.lastSeen.IsZero(), slices.ContainsFunc(e.live, consumes), len(e.live) == 0 && e.consumers > 0:
		return e.Recent.settled() == 0 && standsStill(e.samples)
	}
	// A lost worker may have run until its next report was due. A later fall shows a worker that does not report.
	return !fellSince(e.samples, e.lastSeen.Add(reportEvery))
}

// fellSince reports whether the backlog fell between two samples that were taken after since.
func fellSince(samples []sample, since time.Time) bool {
	for i := 1; i < len(samples); i++ {
		if samples[i-1].At.After(since) && *samples[i].Backlog < *samples[i-1].Backlog {
			return true
		}
	}
	return false
}

// trendOf derives a trend from samples that have a Backlog, oldest first.
func trendOf(samples []sample, recent Counts, now time.Time) Trend {
	if len(samples) == 0 || now.Sub(samples[len(samples)-1].At) > staleAfter {
		return Trend{}
	}
	last := samples[len(samples)-1]
	earlier := slices.DeleteFunc(slices.Clone(samples), func(s sample) bool {
		return last.At.Sub(s.At) < reportEvery || now.Sub(s.At) > trendWindow
	})
	if len(earlier) == 0 {
		return Trend{}
	}
	// The last minute gives the direction, and the opposite extreme of the window gives the start.
	from := earlier[max(len(earlier)-2, 0)]
	if *last.Backlog == depthLimit && *from.Backlog == depthLimit {
		return Trend{Growing: last.Age != nil && from.Age != nil && *last.Age > *from.Age}
	}
	direction := *last.Backlog - *from.Backlog
	for _, s := range slices.Backward(earlier) {
		if direction > 0 && *s.Backlog < *from.Backlog || direction < 0 && *s.Backlog > *from.Backlog {
			from = s
		}
	}
	backlog := *last.Backlog
	change := *last.Backlog - *from.Backlog
	t := Trend{Known: true, PerMinute: float64(change) / last.At.Sub(from.At).Minutes()}
	t.Growing = change >= max(minChange, backlog/50) && float64(backlog) > 10*float64(recent.settled())/trendWindow.Seconds()
	if change < 0 {
		t.EmptyIn = time.Duration(min(float64(backlog)/-t.PerMinute, 1e8) * float64(time.Minute))
	}
	return t
}
