package main

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// median returns the median of values, or zero if there are none.
func median[T cmp.Ordered](values []T) T {
	s := slices.Sorted(slices.Values(values))
	if len(s) == 0 {
		var none T
		return none
	}
	return s[(len(s)-1)/2]
}

// ratios divides two slices element by element, stopping at the end of the shorter one.
func ratios(numerators, denominators []float64) []float64 {
	all := make([]float64, 0, len(numerators))
	for i := range min(len(numerators), len(denominators)) {
		all = append(all, numerators[i]/denominators[i])
	}
	return all
}

func millis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func formatMillis(d time.Duration) string { return fmt.Sprintf("%.0f ms", millis(d)) }

// formatMedianRange formats a series as "median (min to max)".
func formatMedianRange(values []float64, format string) string {
	return fmt.Sprintf(format+" ("+format+" to "+format+")", median(values), slices.Min(values), slices.Max(values))
}

// formatSpread is like formatMedianRange, but omits the range of equal values.
func formatSpread(values []float64, format string) string {
	if slices.Min(values) == slices.Max(values) {
		return fmt.Sprintf(format, values[0])
	}
	return formatMedianRange(values, format)
}
