package schedule

import (
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// oversizedSteps have a step above the size of its field.
var oversizedSteps = []string{
	"*/90 * * * *", "*/61 * * * *", "0 */48 * * *", "0 9 */45 * *", "0 0 1 */18 *", "0 0 * * */14", "0-59/120 * * * *", "5,10/90 * * * *",
	"*/45 */25 * * *",
}

func TestValidateWhen_NamesTheFieldAndTheFix(t *testing.T) {
	for want, w := range map[string]When{
		`the minute field cannot be "x"; use * or 0 to 59, with ranges (1-5), lists (1,3) or steps (*/2)`: Cron("x 7 * * *", ""),
		`the hour field cannot be "25"; use * or 0 to 23`:                                                 Cron("0 25 * * *", ""),
		`the day of month field cannot be "0"; use * or 1 to 31`:                                          Cron("0 7 0 * *", ""),
		`the month field cannot be "*/x"; use * or 1 to 12 or jan to dec`:                                 Cron("0 7 * */x *", ""),
		`the day of week field cannot be "fri#9"`:                                                         Cron("0 7 * * fri#9", ""),
		`a cron expression needs 5 fields, found 6; give minute`:                                          Cron("0 0 7 * * *", ""),
		`"@every x" is not supported`:                                                                     Cron("@every x", ""),
		`unknown time zone "../x"; use an IANA time zone`:                                                 Cron("@daily", "../x"),
		`unknown time zone "Europe"`:                                                                      Cron("@daily", "Europe"),
		`the zone Local can differ`:                                                                       Cron("@daily", "Local"),
		`the interval 0s is shorter than a second; use one second or more`:                                Every(0),
		`it is nil; use Cron or Every`:                                                                    nil,
	} {
		assert.ErrorContains(t, ValidateWhen(w), "invalid When: "+want)
	}
	for _, expression := range oversizedSteps {
		assert.ErrorContains(t, ValidateWhen(Cron(expression, "")), "matches only the first; use Every", expression)
	}
	for _, expression := range []string{"*/60 */24 */31 */12 */7", "*/45 * * * *", "@Daily"} {
		assert.NoError(t, ValidateWhen(Cron(expression, "Europe/Berlin")), expression)
	}
}

func TestValidateWhen_ExplainsRandomInput(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	parts := strings.Fields("* * * * 1 2 7 31 99999999999999999999 - / , # ? L W LW mon jan @ = tz= H ( ä \x00")
	for range 5000 {
		fields := strings.Fields("* * * * *")
		for range 1 + random.IntN(2) {
			i := random.IntN(len(fields))
			fields[i] = ""
			for range 1 + random.IntN(3) {
				fields[i] += parts[random.IntN(len(parts))]
			}
		}
		w := Cron(strings.Join(fields, " "), "")
		next := w.Next(noon)
		err := ValidateWhen(w)
		if err == nil {
			require.NotZero(t, next, w.String())
			continue
		}
		invalid, ok := errors.AsType[*FieldError](err)
		require.True(t, ok, w.String())
		require.NotEmpty(t, invalid.Fix, w.String())
		require.NotContains(t, err.Error(), "strconv")
	}
}

func TestWhen_HasNoInstantsIfInvalid(t *testing.T) {
	for _, w := range []When{Every(0), Every(-time.Hour), Every(time.Millisecond), Cron("", ""), Cron("@daily", "Nowhere")} {
		assert.Zero(t, w.Next(noon), w.String())
	}
}
