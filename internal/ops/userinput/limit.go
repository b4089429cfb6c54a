package userinput

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/settlemq/settle/sqlq/control"
)

// This file parses the amounts of a shared limit as an operator types them, for the command and
// the web UI. A limit is replaced as a whole, so nothing but the word none may lift a part of it.

// None is the amount that sets no limit, or the default burst.
const None = "none"

// Amounts holds positive numbers or [None]. An amount that the operator has omitted is empty.
type Amounts struct{ Concurrency, Rate, Burst string }

// AmountsOf returns the amounts of a limit. Those that it does not set are empty.
func AmountsOf(l control.Limit) Amounts {
	text := func(n float64) string {
		if n == 0 {
			return ""
		}
		return strconv.FormatFloat(n, 'f', -1, 64)
	}
	return Amounts{text(float64(l.Concurrency)), text(l.Rate), text(float64(l.Burst))}
}

// Parse returns scope, which has By and Key, with the amounts. An error begins with the amount's name.
func (a Amounts) Parse(scope control.Limit) (l control.Limit, err error) {
	l = scope
	parseFloat := func(text string) (float64, error) { return strconv.ParseFloat(text, 64) }
	err = cmp.Or(
		parse(&l.Concurrency, "concurrency", a.Concurrency, strconv.Atoi, "a positive whole number, or none for no limit"),
		parse(&l.Rate, "rate", a.Rate, parseFloat, "a positive number such as 0.5, or none for no limit"),
		parse(&l.Burst, "burst", a.Burst, strconv.Atoi, "a positive whole number, or none for the default"))
	return l, err
}

func parse[N int | float64](n *N, name, text string, convert func(string) (N, error), valid string) (err error) {
	if text == "" || text == None {
		return nil
	}
	*n, err = convert(text)
	switch {
	case err == nil && *n == 0 && name != "burst":
		return fmt.Errorf("%s 0 is rejected; write %s; to stop the queue or one value, pause it", name, valid)
	case err != nil || !(*n > 0) || math.IsInf(float64(*n), 0):
		return fmt.Errorf("%s %.40q is invalid; write %s", name, text, valid)
	}
	return nil
}

// Loss is an omitted amount that has a value in the limit that applies now.
type Loss struct{ Name, Value string }

// Losses returns the amounts that l, the result of Parse, would lift although a omits them. replaced is
// the limit of current that has them: the one with the same scope, or else the general limit of its field.
func (a Amounts) Losses(l control.Limit, current []control.Limit) (losses []Loss, replaced control.Limit) {
	for _, key := range []string{"", l.Key} {
		if i := slices.IndexFunc(current, func(c control.Limit) bool { return c.By == l.By && c.Key == key }); i >= 0 {
			replaced = current[i]
		}
	}
	was := AmountsOf(replaced)
	if a.Concurrency == "" && was.Concurrency != "" {
		losses = append(losses, Loss{"concurrency", was.Concurrency})
	}
	if a.Rate == "" && was.Rate != "" {
		losses = append(losses, Loss{"rate", was.Rate})
	}
	if a.Burst == "" && was.Burst != "" && a.Rate != None { // a burst needs a rate
		losses = append(losses, Loss{"burst", was.Burst})
	}
	return losses, replaced
}
