package fsutil

import (
	"io/fs"
	"time"
)

// ModifiedSince reports whether a file was modified after cutoff. A time that is over a minute in the
// future does not count: it came from a wrong clock, and would keep an unused file until then.
func ModifiedSince(info fs.FileInfo, cutoff time.Time) bool {
	return info.ModTime().After(cutoff) && time.Until(info.ModTime()) <= time.Minute
}
