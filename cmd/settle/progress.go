package main

import (
	"fmt"
	"time"

	"github.com/jedib0t/go-pretty/v6/progress"
)

// barAfter is how long an operation runs before its progress bar appears.
const barAfter = time.Second

// progress starts a progress bar, which appears only on a terminal and only after barAfter. total is
// the number of items, or 0 if unknown. Call step after each item, and end when the operation is over.
func (s *shell) progress(doing string, total int) (step, end func()) {
	if !s.showProgress {
		return func() {}, func() {}
	}
	tracker := &progress.Tracker{Message: doing, Total: int64(total), AutoStopDisabled: true, RemoveOnCompletion: true}
	bar := progress.NewWriter()
	bar.SetOutputWriter(s.errs)
	bar.SetAutoStop(true) // once the tracker is done
	bar.SetStyle(progress.StyleBlocks)
	bar.Style().Visibility.ETA = total > 0
	bar.AppendTracker(tracker)
	shown := make(chan struct{})
	start := time.AfterFunc(barAfter, func() {
		defer close(shown)
		bar.Render()
	})
	return func() { tracker.Increment(1) }, func() {
		if !start.Stop() {
			tracker.MarkAsDone()
			<-shown
		}
	}
}

// showLine shows a line on a terminal until erase is called.
func (s *shell) showLine(text string) (erase func()) {
	if !s.showProgress {
		return func() {}
	}
	fmt.Fprint(s.errs, text)
	return func() { fmt.Fprint(s.errs, "\r\x1b[K") }
}
