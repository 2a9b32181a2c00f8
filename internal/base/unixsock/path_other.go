//go:build !linux

package unixsock

// ShortPath returns path unchanged, because only Linux can shorten it.
func ShortPath(path string) (string, func(), error) { return path, func() {}, nil }
