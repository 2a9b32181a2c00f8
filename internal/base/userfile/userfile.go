// Package userfile reads the files that users write. They all share its decoding, its limits, its spelling of
// durations, sizes and numbers, and its errors, which give the file, the line and the fix.
// docs/reference/files.md describes these for users.
package userfile

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Limits on the size of one file, in bytes.
const (
	MaxManifestBytes = 8 << 20  // a manifest or a Compose file
	MaxSettingsBytes = 1 << 20  // variables, a role's configuration, registrations, keys and tokens
	MaxTaskBytes     = 64 << 20 // the payloads that one command publishes
)

// Error is a fault in a file. Its code is [errcode.Invalid]. It quotes no value, because that may be a credential.
type Error struct {
	File string
	Line int // zero if it concerns the whole file
	// Message gives the cause and, after a semicolon, the fix.
	Message string
}

// Errorf returns an [*Error].
func Errorf(file string, line int, format string, args ...any) error {
	return &Error{file, line, fmt.Sprintf(format, args...)}
}

func (e *Error) Error() string {
	if e.Line == 0 {
		return e.File + ": " + e.Message
	}
	return fmt.Sprintf("%s:%d: %s", e.File, e.Line, e.Message)
}

func (e *Error) Unwrap() error { return errcode.Invalid }

// Read returns the bytes of a file, unless there are more than limit. The file may be a pipe or a device.
func Read(path string, limit int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "", err)
	}
	defer f.Close()
	return ReadFrom(path, f, limit)
}

// ReadFrom is like [Read] for an open file.
func ReadFrom(file string, r io.Reader, limit int) ([]byte, error) {
	content, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "", err)
	}
	if len(content) > limit {
		return nil, Errorf(file, 0, "the file is larger than the limit of %d MiB; check its name, or split it", limit>>20)
	}
	return content, nil
}

// ReadText returns the [Text] of a file of at most [MaxSettingsBytes].
func ReadText(path string) (string, error) {
	content, err := Read(path, MaxSettingsBytes)
	if err != nil {
		return "", err
	}
	return Text(path, content)
}

var lineEnds = strings.NewReplacer("\r\n", "\n", "\r", "\n")

// Text decodes UTF-8, or UTF-16 with a byte order mark. The lines of the result end with line feeds.
func Text(file string, content []byte) (string, error) {
	decoded, _, err := transform.Bytes(unicode.BOMOverride(encoding.Nop.NewDecoder()), content)
	if err != nil {
		return "", Errorf(file, 0, "%v; save the file as UTF-8", err)
	}
	text := lineEnds.Replace(string(decoded))
	// The decoder replaces what is invalid after a byte order mark, which would change a password unnoticed.
	replaced := !bytes.HasSuffix(content, decoded)
	number := 0
	for line := range strings.Lines(text) {
		number++
		if !utf8.ValidString(line) || strings.ContainsRune(line, 0) || replaced && strings.ContainsRune(line, utf8.RuneError) {
			return "", Errorf(file, number, "the line is not UTF-8 text; save the file as UTF-8")
		}
	}
	return text, nil
}

// lineAt returns the number of the line that has the byte at offset.
func lineAt(text string, offset int) int {
	return strings.Count(text[:min(offset, len(text))], "\n") + 1
}
