package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

func TestJobs_GroupsAndSearchesAcrossQueues(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 3, settle.Message{Type: "charge", Delay: time.Hour})
	s.enqueue(s.orders, 2, settle.Message{To: "emails/eu.1", Type: "send", Delay: time.Hour})
	s.exec("UPDATE jobs SET attempt = 7, cause = 'request ' || (10000 + id) || ': timeout'")
	s.enqueue(s.orders, 1, settle.Message{Type: "charge"})

	assert.Regexp(t, `^COUNT.*\n +3 +request …: timeout +charge +orders.*\n +2 +request …: timeout +send +emails/eu.1.*\n$`, s.operate("jobs causes").out)
	assert.NotContains(t, s.operate("jobs causes orders").out, "emails")
	assert.Contains(t, s.operate("jobs priority -to 1 -all -dry-run jobs/emails/eu.1").out, "2 jobs")

	var found []string
	after := ""
	for range 5 {
		page := s.operate("jobs list -json -limit 1 -text timeout -after=" + after)
		require.Zero(t, page.code, page.errs)
		job := decodeAll[letter](t, page.out)[0]
		found = append(found, job.From+" "+job.Job)
		_, after, _ = strings.Cut(strings.ReplaceAll(page.errs, "'", ""), "-after ")
	}
	assert.Equal(t, []string{"emails/eu.1 5", "emails/eu.1 4", "orders 3", "orders 2", "orders 1"}, found)
}
