package database

import "reflect"

// StateOf returns the one value of type T that belongs to db. It starts as the zero value, and must be safe
// for concurrent use.
func StateOf[T any](db *Database) *T {
	key := reflect.TypeFor[T]()
	state, ok := db.states.Load(key)
	if !ok {
		state, _ = db.states.LoadOrStore(key, new(T))
	}
	return state.(*T)
}
