package main

import "context"

// maxBytesPerSubscriber is a relay's memory target per subscribed client, excluding the connection.
const maxBytesPerSubscriber = 24 << 10

func benchRelayMemory(ctx context.Context, b *bench) (*section, error) {
	t := table{head: []string{"metric", "measured", "target", "met"}}
	for _, row := range []struct {
		label, unit string
		limit       float64
	}{
		{"memory per subscriber of ten services, excluding transport", "B/subscriber", maxBytesPerSubscriber},
		{"transport memory, including the client side", "B/transport", 0},
	} {
		found, err := b.goBench(ctx, "./internal/dataplane/relay", "^BenchmarkMemory$", row.unit, "1x")
		if err != nil {
			return nil, err
		}
		all, err := findBySuffix(found, "BenchmarkMemory")
		if err != nil {
			return nil, err
		}
		target, met := "", ""
		if row.limit > 0 {
			if target, met = "≤ 24 KiB", "**no**"; median(all) <= row.limit {
				met = "yes"
			}
		}
		t.addRow(row.label, spread(scaled(all, 1.0/1024), "%.1f KiB"), target, met)
	}
	return &section{tables: []table{t}}, nil
}
