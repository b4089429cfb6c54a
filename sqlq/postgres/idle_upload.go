package postgres

import (
	"reflect"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// uploadSize estimates how many bytes the steps send.
func uploadSize(steps []driver.Step) (size int) {
	for i := range steps {
		size += len(steps[i].SQL)
		for _, arg := range steps[i].Args {
			size += argumentSize(arg)
		}
	}
	return size
}

// argumentSize estimates the encoded size of an argument.
func argumentSize(arg any) int {
	size := 8 // a number, a time, or the length of any other value
	if a, ok := arg.(array); ok {
		for i := range a.rows.Len {
			size += argumentSize(a.Index(i))
		}
		return size
	}
	switch v := reflect.Indirect(reflect.ValueOf(arg)); {
	case v.Kind() == reflect.String, v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
		size += v.Len()
	case v.Kind() == reflect.Slice:
		for i := range v.Len() {
			size += argumentSize(v.Index(i).Interface())
		}
	}
	return size
}
