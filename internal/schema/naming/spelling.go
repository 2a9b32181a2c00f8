package naming

import "strings"

// This file suggests corrections for misspelled names in error messages.

// Closest returns the candidate of which word is probably a misspelling, or "". It ignores case, and
// prefers the first of equally close candidates.
func Closest(word string, candidates []string) (best string) {
	limit := min(2, len(word)/2)
	for _, c := range candidates {
		if len(word) > len(c)+limit || len(c) > len(word)+limit {
			continue
		}
		if d := editDistance(strings.ToLower(word), strings.ToLower(c)); d <= limit {
			best, limit = c, d-1
		}
	}
	return best
}

// editDistance returns the Levenshtein distance between a and b, in bytes.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			if a[i] != b[j] {
				diagonal++
			}
			diagonal, row[j+1] = row[j+1], min(diagonal, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
