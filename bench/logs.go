package main

import "context"

// maxLogSearchRatio is the target for the time of a search, relative to grep's.
const maxLogSearchRatio = 2

func benchLogSearch(ctx context.Context, b *bench) (*section, error) {
	found, err := b.goBench(ctx, "./internal/host/logs", "^BenchmarkSearch$", "x-grep", "1x")
	if err != nil {
		return nil, err
	}
	t := newTargetTable()
	for _, row := range []struct{ suffix, label string }{
		{"word", "a word"},
		{"any_case", "a word in any case"},
		{"alternatives", "either of two words"},
		{"expression", "an expression with fixed text"},
	} {
		ratios, err := findBySuffix(found, row.suffix)
		if err != nil {
			return nil, err
		}
		t.addResult(row.label+", relative to grep", formatMedianRange(ratios, "%.2f"), "≤ 2", median(ratios) <= maxLogSearchRatio)
	}
	return &section{tables: []table{t}, notes: []string{
		"The time to search 1 GiB of JSON access logs from eight instances on one host, divided by that of `zstd -dc | grep` on the same files " +
			"in the C locale. They take 137 MiB, and are in the page cache. One line in 10,000 matches.",
	}}, nil
}
