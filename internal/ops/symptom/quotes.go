package symptom

// ForgetQuotes drops the errors and IDs of past messages, so that later findings do not quote them. The
// findings themselves stay.
func (q *Queue) ForgetQuotes() {
	q.mu.Lock()
	defer q.mu.Unlock()
	forget := func(e *episode) { e.latest.ID, e.latest.Err = "", nil }
	q.lastErr = nil
	for _, e := range q.messages {
		forget(e)
	}
	for _, t := range q.types {
		for _, e := range t.episodes {
			forget(e)
		}
		if t.snoozes != nil {
			forget(&t.snoozes.episode)
		}
	}
}
