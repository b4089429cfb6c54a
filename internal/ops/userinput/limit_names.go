package userinput

import (
	"errors"
	"strings"

	"github.com/settlemq/settle"
)

// LimitNames holds what an operator sees instead of each field of control.Limit: a flag, or a label in a form.
type LimitNames struct{ By, Key, Concurrency, Rate, Burst string }

// Reword returns an error of SetLimit with these names instead of the Go fields, and with [None] instead
// of the zero value. It returns an error that is not about a field unchanged.
func (n LimitNames) Reword(err error) error {
	config, ok := errors.AsType[*settle.ConfigError](err)
	if !ok {
		return err
	}
	words := strings.NewReplacer("By", n.By, "Key", n.Key, "Concurrency", n.Concurrency, "Rate", n.Rate, "Burst", n.Burst, "zero", None)
	switch config.Setting {
	case "By", "Key", "Concurrency", "Rate", "Burst":
		return &settle.ConfigError{
			Source:  strings.TrimPrefix(config.Source, "control: "),
			Setting: words.Replace(config.Setting), Reason: words.Replace(config.Reason), Fix: words.Replace(config.Fix),
		}
	}
	return err
}
