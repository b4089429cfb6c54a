package docs

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
)

// The table has a row for every exported field of Options and Runtime, with the value that takes effect.
func TestOptions_TableMatchesTheCode(t *testing.T) {
	inApp := settings{}
	byHand := settings{}
	rows := regexp.MustCompile("(?m)^\\| `([\\w.]+)` \\| `?(.+?)`? \\| (.+?) \\|")
	for _, row := range rows.FindAllStringSubmatch(read(t, "options.md"), -1) {
		inApp[row[1]] = normalizeDuration(row[2])
		byHand[row[1]] = normalizeDuration(row[3])
	}
	ack := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

	synctest.Test(t, func(t *testing.T) {
		rt := new(settle.Runtime)
		sub := rt.Handle(memoryQueue("emails"), ack, settle.Options{})
		assert.Equal(t, effectiveSettings(t, rt, sub), byHand, `the column "by hand"`)

		a := app.NewWithoutDB(app.Config{})
		want := effectiveSettings(t, a.Runtime, a.Consume(memoryQueue("emails"), 8, ack))
		want["Workers"] = "an argument"
		assert.Equal(t, want, inApp, `the column "in an app"`)
	})
}

func memoryQueue(name string) *settlemem.Queue { return new(settlemem.Broker).Queue(name) }

func normalizeDuration(cell string) string {
	if d, err := time.ParseDuration(cell); err == nil {
		return d.String()
	}
	return cell
}

// settings maps a field's name to its value, as the table writes it.
type settings map[string]string

// set records v, or each exported field if v is a struct.
func (s settings) set(name string, v reflect.Value) {
	switch {
	case v.Kind() == reflect.Struct:
		s.setFields(name+".", v)
	case v.IsZero() && v.Kind() != reflect.Bool:
		s[name] = "unset"
	case v.Kind() == reflect.Func:
		s[name] = "set"
	case v.Type() == reflect.TypeFor[time.Duration]():
		s[name] = time.Duration(v.Int()).String()
	default:
		s[name] = fmt.Sprint(v)
	}
}

func (s settings) setFields(prefix string, v reflect.Value) {
	for field, value := range v.Fields() {
		if field.IsExported() {
			s.set(prefix+field.Name, value)
		}
	}
}

// effectiveSettings runs rt, and returns its settings and those of sub with the defaults applied.
func effectiveSettings(t *testing.T, rt *settle.Runtime, sub *settle.Subscription) settings {
	s := settings{}
	s.setFields("", privateField(t, sub, "options"))
	s.setFields("Runtime.", reflect.ValueOf(rt).Elem())

	rt.Logger = sqltest.Quiet
	neverCalled := func(context.Context, []*settle.Delivery) []settle.Outcome { return nil }
	batches := rt.HandleBatch(memoryQueue("batches"), neverCalled, settle.Options{})
	go func() { assert.NoError(t, rt.Run(t.Context())) }()
	require.NoError(t, sub.WaitOpen(t.Context()))
	s["Breaker.Pause"] = measureBreakerPause(t, rt).String()
	require.NoError(t, rt.Shutdown(t.Context()))
	synctest.Wait()

	for field, value := range privateField(t, sub, "reg").Fields() {
		if _, isOption := s[field.Name]; isOption {
			s.set(field.Name, value)
		}
	}
	s.set("BatchSize", privateField(t, batches, "reg", "Batch"))
	s.set("Runtime.StartTimeout", privateField(t, rt, "execution", "startTimeout"))
	s.set("Runtime.Attention", privateField(t, rt, "execution", "attention"))
	if rt.DrainTimeout == 0 {
		s["Runtime.DrainTimeout"] = hook.DefaultDrainTimeout.String()
	}
	noJitter := settle.Backoff{Min: time.Hour, Factor: privateField(t, sub, "reg", "Backoff", "Factor").Float()}
	s["Backoff.Factor"] = fmt.Sprint(noJitter.Delay(2).Seconds() / noJitter.Delay(1).Seconds())
	return s
}

// privateField follows a path of fields, because no exported function returns the applied defaults.
func privateField(t *testing.T, from any, path ...string) reflect.Value {
	v := reflect.ValueOf(from)
	for _, name := range path {
		v = reflect.Indirect(v).FieldByName(name)
		require.True(t, v.IsValid(), "%T has no field %v", from, path)
	}
	return v
}

// measureBreakerPause returns the time from a failure that opens a breaker to the next attempt.
func measureBreakerPause(t *testing.T, rt *settle.Runtime) time.Duration {
	queue := memoryQueue("failing")
	require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
	calls := make(chan time.Time, 2)
	rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		calls <- time.Now()
		if d.Attempt == 1 {
			return settle.Retry(errors.New("unavailable"))
		}
		return settle.Ack()
	}, settle.Options{Breaker: settle.Breaker{After: 1}})
	failed := <-calls
	retried := <-calls
	// The failed message waits 50 ms beyond the pause, so that another can be the trial message.
	return retried.Sub(failed).Truncate(time.Second)
}
