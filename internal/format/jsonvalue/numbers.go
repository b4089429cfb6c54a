package jsonvalue

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strconv"
	"strings"
)

// This file finds the numbers that change when they are decoded as a float64.

func roundsScalar(v reflect.Value) bool {
	const exact = 1 << 53
	switch {
	case v.CanInt() && (v.Int() > exact || v.Int() < -exact):
		return roundsNumber(strconv.FormatInt(v.Int(), 10))
	case v.CanUint() && v.Uint() > exact:
		return roundsNumber(strconv.FormatUint(v.Uint(), 10))
	}
	return v.Type() == reflect.TypeFor[json.Number]() && roundsNumber(v.String())
}

// rounds reports whether a float64 changes a number in the JSON.
func rounds(encoded []byte) bool {
	if len(encoded) == 0 || encoded[0] == '"' {
		return false
	}
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	decoder.UseNumber()
	for token, err := decoder.Token(); err == nil; token, err = decoder.Token() {
		if n, ok := token.(json.Number); ok && roundsNumber(string(n)) {
			return true
		}
	}
	return false
}

// roundsNumber reports whether a float64 changes the number. An integer must equal its float64, because
// it may be an ID. A fraction such as 0.1 has no equal, so it may also be what its float64 is printed as.
func roundsNumber(number string) bool {
	f, err := strconv.ParseFloat(number, 64)
	if err != nil {
		return true
	}
	// The float64 is the nearest one, so equal digits imply an equal exponent.
	digits := significantDigits(number)
	isInteger := !strings.ContainsAny(number, ".eE")
	if isInteger {
		return digits != significantDigits(strconv.FormatFloat(f, 'f', 0, 64))
	}
	const allDigits = 767 // the longest exact decimal form of a float64
	return digits != significantDigits(strconv.FormatFloat(f, 'e', -1, 64)) &&
		digits != significantDigits(strconv.FormatFloat(f, 'e', allDigits, 64))
}

// significantDigits returns the digits of a number without its exponent and its outer zeros.
func significantDigits(number string) string {
	mantissa, _, _ := strings.Cut(strings.ToLower(number), "e")
	return strings.Trim(strings.Replace(mantissa, ".", "", 1), "-0")
}
