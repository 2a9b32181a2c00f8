//go:build !linux

package listen

// ShortSocketPath returns path unchanged, because only Linux can shorten it.
func ShortPath(path string) (short string, release func(), err error) { return path, func() {}, nil }
