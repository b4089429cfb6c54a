package backend

import (
	"errors"
	"fmt"

	"github.com/settlemq/settle"
)

// HoldsKeyWhileWaiting reports whether a message holds its unique key only while it waits.
func HoldsKeyWhileWaiting(u *settle.Unique) bool {
	return u.Replace || u.Scope == settle.UniqueWhileWaiting
}

// CheckUniqueScope validates Unique.Scope, Replace and MaxWait against the other fields of a message.
func CheckUniqueScope(m *settle.Message) error {
	u := &m.Unique
	setting := "Unique.Scope"
	if u.Replace {
		setting = "Unique.Replace"
	}
	switch {
	case u.Scope > settle.UniqueWhileKept:
		return fmt.Errorf("Unique.Scope %d is invalid; use UniqueUntilDone, UniqueWhileWaiting or UniqueWhileKept", u.Scope)
	case u.MaxWait != 0 && !u.Replace:
		return errors.New("Unique.MaxWait is set without Unique.Replace; set Replace, or remove MaxWait")
	case u.MaxWait != 0 && u.MaxWait < max(m.Delay, 0):
		return fmt.Errorf("Unique.MaxWait %v is less than the delay of %v; raise MaxWait, or use zero for no limit", u.MaxWait, max(m.Delay, 0))
	case u.Replace && u.Scope == settle.UniqueWhileKept:
		return errors.New("Unique.Replace is set with UniqueWhileKept, but a replaced message holds its key only while it waits; remove one")
	case !u.Replace && u.Scope == settle.UniqueUntilDone:
		return nil
	case u.Key == "":
		return fmt.Errorf("%s is set without Unique.Key; set the key", setting)
	case u.For != 0:
		return fmt.Errorf("%s and Unique.For are both set, but For holds the key whatever happens to the message; remove one", setting)
	case u.Replace && u.Tell:
		return errors.New("Unique.Replace and Unique.Tell are both set, but a replacement is not an error; remove Tell, and read Receipt.Duplicate instead")
	}
	return nil
}
