//go:build !linux

package fsutil

// OnReadOnlyMount always returns false: only servers, which run on Linux, need the answer.
func OnReadOnlyMount(string) bool { return false }
