//go:build !unix

package sourcedir

import "io/fs"

func hardLinkID(fs.FileInfo) (fileID, bool) { return fileID{}, false }
