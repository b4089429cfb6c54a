package search

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// evaluate applies the condition of a value to a body as a database does. passes counts the needles
// that it has searched the whole body for.
func evaluate(t *testing.T, value, body string) (isCandidate bool, passes int) {
	a, err := ParseArgument("v=" + value)
	require.NoError(t, err)
	condition := a.Condition(func(needle string, withoutDots bool) string {
		if withoutDots {
			return fmt.Sprint(strings.Contains(strings.ReplaceAll(body, ".", ""), needle))
		}
		return fmt.Sprint(strings.Contains(body, needle))
	})
	root, err := parser.ParseExpr(strings.NewReplacer("AND", "&&", "OR", "||").Replace(condition))
	require.NoError(t, err)
	var holds func(ast.Expr) bool
	holds = func(e ast.Expr) bool {
		if both, ok := ast.Unparen(e).(*ast.BinaryExpr); ok {
			if both.Op == token.LAND {
				return holds(both.X) && holds(both.Y)
			}
			return holds(both.X) || holds(both.Y)
		}
		found := ast.Unparen(e).(*ast.Ident).Name == "true"
		if !found {
			passes++
		}
		return found
	}
	isCandidate = holds(root)
	return isCandidate, passes
}

func TestCondition_RejectsHTMLInFewPasses(t *testing.T) {
	const html = `{"html":"\u003cp\u003eDear Ann \u0026 Bob\u003c/p\u003e"}`
	for _, value := range []string{"1234567890", "6f1c2a9e-07b4-4d35-8e21-93ab5c7d10f8", "bob.smith@example.com", "urn:order:17", "Ann <ann@example.com>"} {
		isCandidate, passes := evaluate(t, value, html)
		assert.False(t, isCandidate, value)
		assert.LessOrEqual(t, passes, 2+maxEndEscapes, value)
	}
}

func TestCondition_AcceptsEverySpelling(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	accepts := func(value, spelling string) {
		body := `{"v":` + spelling + `}`
		require.True(t, HasArgument([]byte(body), "v="+value), "%s in %s", value, body)
		isCandidate, _ := evaluate(t, value, body)
		assert.True(t, isCandidate, "%s in %s", value, body)
	}
	for _, value := range []string{"0", "-0.0", "7", "1200", "1234567", "12345.67", "1.25", "-1.5e3", "a-b:c.D_9", "x<y&z", "6f1c2a9e-07b4"} {
		for range 200 {
			var text strings.Builder
			for _, c := range value {
				fmt.Fprintf(&text, []string{"%c", "%c", "%c", "%c", `\u%04x`, `\u%04X`}[random.IntN(6)], c)
			}
			accepts(value, `"`+text.String()+`"`)
		}
	}
	const digits = "1234567"
	for dot := 1; dot < len(digits); dot++ {
		accepts(digits, fmt.Sprintf("%s.%se%d", digits[:dot], digits[dot:], len(digits)-dot))
	}
}
