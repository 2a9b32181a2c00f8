// Package list has the searches of slices that the standard library lacks.
package list

import "slices"

// Filter returns a new slice with the elements that match, or nil if none does.
func Filter[T any](all []T, match func(T) bool) (out []T) {
	for _, v := range all {
		if match(v) {
			out = append(out, v)
		}
	}
	return out
}

// Find returns the first element that matches.
func Find[T any](all []T, match func(T) bool) (zero T, ok bool) {
	if i := slices.IndexFunc(all, match); i >= 0 {
		return all[i], true
	}
	return zero, false
}
