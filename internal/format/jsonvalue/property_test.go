package jsonvalue

import (
	"encoding/json"
	"fmt"
	"math/big"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// generator makes random types and values. A value has the marker in its strings and map keys.
type generator struct {
	*rand.Rand
	// lossy is set once the value has a part that JSON may not restore. Other values must be accepted.
	lossy bool
}

const marker = "private"

var (
	plainLeaves = []reflect.Type{
		reflect.TypeFor[int64](), reflect.TypeFor[uint8](), reflect.TypeFor[float64](), reflect.TypeFor[bool](), reflect.TypeFor[string](),
		reflect.TypeFor[time.Time](), reflect.TypeFor[date](), reflect.TypeFor[*invoice](), reflect.TypeFor[*both](), reflect.TypeFor[streamed](),
		reflect.TypeFor[computed](), reflect.TypeFor[*big.Int](), reflect.TypeFor[any](),
	}
	lossyLeaves = []reflect.Type{
		reflect.TypeFor[amount](), reflect.TypeFor[both](), reflect.TypeFor[encodeOnly](), reflect.TypeFor[secret](), reflect.TypeFor[stamped](),
		reflect.TypeFor[*line](), reflect.TypeFor[quotedTag](), reflect.TypeFor[formatTag](),
	}
)

func pick[T any](g *generator, from ...T) T { return from[g.IntN(len(from))] }

// risky reports true for one call in n, and marks the value as lossy then.
func (g *generator) risky(n int) bool {
	risky := g.IntN(n) == 0
	g.lossy = g.lossy || risky
	return risky
}

func (g *generator) newType(depth int) reflect.Type {
	if depth == 0 || g.IntN(5) == 0 {
		if g.risky(8) {
			return pick(g, lossyLeaves...)
		}
		return pick(g, plainLeaves...)
	}
	switch g.IntN(7) {
	case 0:
		return reflect.PointerTo(g.newType(depth - 1))
	case 1:
		return reflect.SliceOf(g.newType(depth - 1))
	case 2:
		return reflect.ArrayOf(2, g.newType(depth-1))
	case 3:
		return reflect.MapOf(pick(g, reflect.TypeFor[string](), reflect.TypeFor[int64]()), g.newType(depth-1))
	}
	fields := make([]reflect.StructField, 1+g.IntN(3))
	for i := range fields {
		tag := pick(g, "", ",omitempty", ",omitzero", fmt.Sprint("field", i))
		if g.risky(12) {
			tag = pick(g, "same", "same's", "F0")
		}
		typ := g.newType(depth - 1)
		if tag == ",omitzero" && (typ == reflect.TypeFor[*invoice]() || typ == reflect.TypeFor[stamped]()) {
			g.lossy = true // the IsZero method of the embedded time omits the other fields too
		}
		fields[i] = reflect.StructField{Name: fmt.Sprint("F", i), Type: typ, Tag: reflect.StructTag(fmt.Sprintf("json:%q", tag))}
	}
	return reflect.StructOf(fields)
}

func (g *generator) time() time.Time {
	zone := time.FixedZone("", pick(g, 0, 3600, -17762, 3614))
	return pick(g, time.Time{}, time.Unix(g.Int64N(1<<32), g.Int64N(1e9))).In(zone)
}

func (g *generator) text() string {
	if g.risky(30) {
		return marker + "\xff"
	}
	return marker + pick(g, "", "<&>", "\ufffd", `"-04:56"`)
}

// fill sets v to a random value, or leaves it zero.
func (g *generator) fill(v reflect.Value) {
	if g.IntN(6) == 0 {
		return
	}
	cents := 1 + g.Int64N(1000)
	switch p := v.Addr().Interface().(type) {
	case *time.Time:
		*p = g.time()
	case **invoice:
		*p = newInvoice(g.time(), make([]int, g.IntN(4))...)
	case **line:
		*p = &line{Cents: 1}
		(*p).Next = pick(g, nil, *p)
	case **big.Int:
		*p = big.NewInt(g.Int64())
	case *amount:
		p.cents = cents
	case *both:
		p.cents = cents
	case *encodeOnly:
		p.cents = cents
	case *streamed:
		p.cents = cents
	case *any:
		*p = pick[any](g, cents, g.Float64(), g.text(), true)
		if g.risky(4) {
			*p = pick(g, g.Int64(), 1234567890123456800, 1<<60)
		}
	default:
		g.fillByKind(v)
	}
}

func (g *generator) fillByKind(v reflect.Value) {
	switch v.Kind() {
	case reflect.Int, reflect.Int64:
		v.SetInt(g.Int64())
	case reflect.Uint8:
		v.SetUint(g.Uint64N(256))
	case reflect.Float64:
		v.SetFloat(g.NormFloat64())
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString(g.text())
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		g.fill(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), g.IntN(3), 3))
		fallthrough
	case reflect.Array:
		for i := range v.Len() {
			g.fill(v.Index(i))
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		for range g.IntN(3) {
			key := reflect.New(v.Type().Key()).Elem()
			value := reflect.New(v.Type().Elem()).Elem()
			g.fill(key)
			g.fill(value)
			v.SetMapIndex(key, value)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			g.fill(v.Field(i))
		}
	}
}

// facts lists the non-zero leaves of a value by their paths. It shares no code with the checker. A time counts
// by its instant, a number by its exact value, and an empty container like none.
func facts(v reflect.Value, path string, into map[string]string) map[string]string {
	if !v.IsValid() || v.IsZero() {
		return into
	}
	if v.CanInterface() {
		switch x := v.Interface().(type) {
		case time.Time:
			if !x.IsZero() {
				into[path] = x.UTC().String()
			}
			return into
		case *invoice:
			for i, l := range x.Lines {
				into[fmt.Sprint(path, i)] = fmt.Sprint(l.Cents, l.Invoice == x)
			}
			return facts(reflect.ValueOf(x.Time), path, into)
		case *big.Int:
			into[path] = x.String()
			return into
		}
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		facts(v.Elem(), path, into)
	case reflect.Slice, reflect.Array, reflect.Map:
		for key, value := range v.Seq2() {
			if key = reflect.ValueOf(key.Interface()); v.Kind() == reflect.Map {
				into[fmt.Sprint(path, "/", key, "#")] = "key"
			}
			facts(value, fmt.Sprint(path, "/", key), into)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			facts(v.Field(i), fmt.Sprint(path, ".", i), into)
		}
	case reflect.Float64:
		into[path] = new(big.Rat).SetFloat64(v.Float()).RatString()
	case reflect.String:
		into[path] = v.String()
	default:
		into[path] = fmt.Sprint(v)
	}
	return into
}

func TestMarshal_RestoresOrRejectsGeneratedValues(t *testing.T) {
	const seeds = 5000
	rejected := 0
	for seed := range uint64(seeds) {
		g := &generator{Rand: rand.New(rand.NewPCG(seed, 0))}
		typ := g.newType(3)
		v := reflect.New(typ).Elem()
		g.fill(v)

		encoded, err := marshal(v.Interface(), typ)
		if err != nil {
			rejected++
			require.True(t, g.lossy, "seed %d: %v", seed, err)
			require.NotContains(t, err.Error(), marker, "seed %d", seed)
			continue
		}
		restored := reflect.New(typ)
		require.NoError(t, json.Unmarshal(encoded, restored.Interface()), "seed %d", seed)
		require.Equal(t, facts(v, "", map[string]string{}), facts(restored, "", map[string]string{}), "seed %d: %v as %s", seed, typ, encoded)
	}
	assert.Greater(t, rejected, seeds/20, "the generator must reach the rejections")
}
