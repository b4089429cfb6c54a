package settle

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestIsFatalConfigError(t *testing.T) {
	mayPass := &ConfigError{Transient: true}
	for _, c := range []struct {
		err  error
		want bool
	}{
		{nil, false},
		{errTest, false},
		{errGone, true},
		{mayPass, false},
		{errors.Join(mayPass, fmt.Errorf("and: %w", errGone)), true},
		{errors.Join(errTest, mayPass), false},
	} {
		assert.Equal(t, c.want, isFatalConfigError(c.err), c.err)
	}
}

func TestPermanent(t *testing.T) {
	assert.NoError(t, Permanent(nil))
	assert.False(t, IsPermanent(errTest))
	assert.True(t, IsPermanent(fmt.Errorf("wrapped: %w", Permanent(errTest))))
	assert.ErrorIs(t, Permanent(errTest), errTest)
	assert.Equal(t, errTest.Error(), Permanent(errTest).Error())
}

func TestConfigErrorText(t *testing.T) {
	e := &ConfigError{Source: `table "jobs"`, Setting: "Attempt", Reason: "there is no such column", Fix: "add it", Err: errTest}
	assert.Equal(t, `table "jobs": Attempt: there is no such column: an error of the test; add it`, e.Error())
	assert.ErrorIs(t, e, errTest)
}

func TestPublishErrors(t *testing.T) {
	assert.Equal(t, []error{nil, nil}, PublishErrors(nil, 2))
	assert.Equal(t, []error{errTest, errTest}, PublishErrors(errTest, 2))
	partly := &PublishError{Total: 3, Failed: []FailedMessage{{Index: 1, Err: ErrUnroutable}}}
	assert.Equal(t, []error{nil, ErrUnroutable, nil}, PublishErrors(fmt.Errorf("wrapped: %w", partly), 3))
	assert.ErrorIs(t, error(partly), ErrUnroutable)
}
