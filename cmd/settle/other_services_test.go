package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/control"
)

func TestStatus_NamesAMissingTablePrefix(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		const advice = "-table-prefix billing_"
		expect := func(code int, advises bool, command string) {
			t.Helper()
			a := s.run(command)
			assert.Equal(t, code, a.code, "%s: %s", command, a.errs)
			if advises {
				assert.Contains(t, a.errs, advice, command)
			} else {
				assert.NotContains(t, a.errs, advice, command)
			}
		}
		s.exec("DROP TABLE settle_control")
		expect(exitOK, false, "status -check-urgent") // no control table at all
		require.Zero(t, s.run(advice+" migrate").code)
		expect(exitOK, true, "status -check-urgent") // alongside a service without a prefix
		expect(exitOK, false, "status -check-urgent "+advice)

		for _, table := range []string{"jobs_batch_parts", "jobs_batches", "jobs_dead", "jobs"} {
			s.exec("DROP TABLE %s", table)
		}
		for _, command := range []string{"status -check-urgent", "status -check -json", "status -table-prefix biling_", "status -check -table-prefix billing", "workers", "pause emails", "limits"} {
			expect(exitUsage, true, command)
		}
		expect(exitOK, true, "status")
		expect(exitOK, true, "status -check -table billing_jobs") // it checks that table's backlog
		expect(exitOK, false, "status -check-urgent -control-table billing_settle_control")

		ctl := control.New(s.db, control.Options{})
		require.NoError(t, ctl.CreateTable(t.Context()))
		expect(exitUsage, true, "status -check-urgent") // an unused control table
		registerSources(t, ctl, new(settlemem.Broker).Queue("payments"))
		expect(exitOK, true, "status -check-urgent") // a service on a broker
	})
}

func TestInit_NamesTheInvalidSetting(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"init", "sqlite"}, {"init", "sqlite", "-tables", "queue"}} {
		a := call(t, "", append(args, "-column", "Payload=id")...)
		assert.Equal(t, exitUsage, a.code, args)
		assert.Contains(t, a.errs, "Payload", args)
	}
}
