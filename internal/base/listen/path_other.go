//go:build !linux

package listen

// ShortSocketPath returns path unchanged, because only Linux can shorten it.
func ShortSocketPath(path string) (string, func(), error) { return path, func() {}, nil }
