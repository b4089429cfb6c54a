package main

import "github.com/settlemq/settle"

func init() {
	features = append(features, func() {
		m := message("unique")
		m.Unique = settle.Unique{Key: "order-1"}
		window := message("unique-window")
		window.Unique = settle.Unique{Key: "order-2", For: century}
		check(group("main").Publish(ctx, m, window))
	})
}
