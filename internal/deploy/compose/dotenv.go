package compose

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/types"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file reads every file of variables: .env, env_file, and those that flags name.

// Formats of an env_file.
const (
	checkedFormat = "checked" // the default, with [parseDotenv] around compose-go's parser
	rawFormat     = "raw"
)

func init() {
	dotenv.RegisterFormat(checkedFormat, parseDotenv)
	dotenv.RegisterFormat(rawFormat, parseRawVariables)
}

// ReadVariables parses a file as Compose does an env_file. Its references are to environ, and then to earlier lines and to
// earlier, which may be nil. Unlike Compose, it refuses one to an unset variable, which is often part of a password.
func ReadVariables(file string, content []byte, environ []string, earlier map[string]string) (_ map[string]string, err error) {
	values := map[string]string{}
	maps.Copy(values, earlier)
	unset := collectWarnings(func() { err = parseDotenv(bytes.NewReader(content), file, values, shellVariables(environ).Resolve) })
	if err != nil || len(unset) == 0 {
		return values, err
	}
	// The name is not quoted, because it may be the rest of a password.
	return nil, errcode.New(errcode.Invalid, "put a value with a literal $ in single quotes; write ${NAME:-} for a variable that may be unset",
		"%s refers to a variable that is not set, in the value of %s", file, incompleteValues(content, environ, earlier, values))
}

// incompleteValues names the variables whose values would differ if no variable were unset.
func incompleteValues(content []byte, environ []string, earlier, values map[string]string) string {
	shell, filled := shellVariables(environ), map[string]string{}
	maps.Copy(filled, earlier)
	_ = parseDotenv(bytes.NewReader(content), "", filled, func(name string) (string, bool) { // it has been parsed before
		if value, ok := shell[name]; ok {
			return value, true
		}
		if value, ok := filled[name]; ok {
			return value, true
		}
		return "?", true
	})
	var names []string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if filled[name] != values[name] {
			names = append(names, name)
		}
	}
	return strings.Join(names, " or ")
}

// shellVariables returns the variables that a file may read. As in a manifest, the CLI's own token is not one.
func shellVariables(environ []string) types.Mapping {
	env := types.NewMapping(environ)
	delete(env, "FAIRLEAD_TOKEN")
	return env
}

// readDotenvFiles returns the variables of the files, of which later ones take precedence.
func readDotenvFiles(files []string, shell types.Mapping) (map[string]string, error) {
	values := map[string]string{}
	for _, file := range files {
		content, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		if err := parseDotenv(bytes.NewReader(content), file, values, shell.Resolve); err != nil {
			return nil, err
		}
	}
	return values, nil
}

var (
	errorLine = naming.LazyRegexp(`: (line \d+): `)
	// requiredVariable matches the error for ${NAME:?}.
	requiredVariable = naming.LazyRegexp(`required variable \w+ is missing a value`)
)

// parseDotenv adds a file's variables to values. Its errors never quote the content.
func parseDotenv(r io.Reader, file string, values map[string]string, lookup func(string) (string, bool)) error {
	text, err := readText(r, file)
	if err != nil {
		return err
	}
	err = dotenv.ParseWithFormat(strings.NewReader(text), file, values, lookup, dotenv.DotEnv)
	switch {
	case err == nil:
		return nil
	case strings.Contains(err.Error(), "unterminated quoted value"): // its line is the file's last
		return errcode.New(errcode.Invalid, "", "cannot parse %s: a quote is not closed", file)
	case errorLine().MatchString(err.Error()):
		return errcode.New(errcode.Invalid, "write one NAME=VALUE on each line", "cannot parse %s of %s", errorLine().FindStringSubmatch(err.Error())[1], file)
	case requiredVariable().MatchString(err.Error()):
		return errcode.New(errcode.Invalid, "", "cannot read %s: %s", file, requiredVariable().FindString(err.Error()))
	}
	return errcode.New(errcode.Invalid, "put a value with a literal $ in single quotes", "cannot parse %s: a value has an invalid ${...} reference", file)
}

// readText returns a file as UTF-8, in lines that each end with a line feed.
func readText(r io.Reader, file string) (string, error) {
	content, err := io.ReadAll(transform.NewReader(r, unicode.BOMOverride(encoding.Nop.NewDecoder())))
	if err != nil {
		return "", fmt.Errorf("cannot read %s: %w", file, err)
	}
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(content)) + "\n"
	for i, line := range strings.Split(text, "\n") {
		if !utf8.ValidString(line) || strings.Contains(line, "\x00") {
			return "", errcode.New(errcode.Invalid, "save the file as UTF-8", "cannot parse line %d of %s: it is not UTF-8 text", i+1, file)
		}
	}
	return text, nil
}

// parseRawVariables reads an env_file with "format: raw", in which quotes and $ are ordinary characters.
func parseRawVariables(r io.Reader, file string, values map[string]string, lookup func(string) (string, bool)) error {
	text, err := readText(r, file)
	for line := range strings.SplitSeq(text, "\n") {
		name, value, assigned := strings.Cut(strings.TrimLeft(line, " \t"), "=")
		if !assigned {
			value, assigned = lookup(name)
		}
		if assigned && !strings.HasPrefix(name, "#") {
			values[name] = value
		}
	}
	return err
}
