package sourcedir

import (
	"io"
	"os"
	"path"
	"strings"
)

const sqliteHeader = "SQLite format 3\x00"

// checkNoDatabase refuses a regular file that is a program's SQLite database, unless an [IgnoreFile] includes it. Each
// instance would write to a copy, which is discarded when it exits. Tools keep their own databases under hidden names.
func (p *packer) checkNoDatabase(name string) error {
	hidden := strings.Contains("/"+name, "/.")
	if hidden || includes(p.ignore, name, 0) || !isDatabase(p.abs(name)) {
		return nil
	}
	return invalidf("keep the database in a volume, as with --volume data:data, and list this file in "+IgnoreFile+
		"; if the program only reads it, add the line \"!"+name+"\" instead",
		"%s is a database, and whatever an instance writes to its copy would be lost when it exits", name)
}

func isDatabase(file string) bool {
	switch path.Ext(file) {
	case ".sqlite", ".sqlite3": // it may still be empty
		return true
	case ".db":
		f, err := os.OpenFile(file, openFlags, 0)
		if err != nil {
			return false // whoever reads the file reports the error
		}
		defer f.Close()
		start, _ := io.ReadAll(io.LimitReader(f, int64(len(sqliteHeader))))
		return string(start) == sqliteHeader
	}
	return false
}
