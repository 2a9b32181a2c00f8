package compose

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sort"
	"strings"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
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
		content, err := userfile.Read(file, userfile.MaxSettingsBytes)
		if err != nil {
			return nil, err
		}
		if err := parseDotenv(bytes.NewReader(content), file, values, shell.Resolve); err != nil {
			return nil, err
		}
	}
	return values, nil
}

// Limits on the references in one file of variables.
const (
	maxReferencedBytes = 4 << 20
	maxLineReferences  = 100 // compose-go scans the rest of the line again for each
)

var (
	// nameError matches compose-go's errors for the part of a line before the equals sign.
	nameError = naming.LazyRegexp(`: line \d+: (key cannot|unexpected character)`)
	// openQuote captures the first line of a value whose quote is not closed.
	openQuote = naming.LazyRegexp(`: line \d+: unterminated quoted value (.*)$`)
	// quotedValue matches an assignment of a quoted value, and captures the rest of its last line.
	quotedValue = naming.LazyRegexp(`(?m)^[^#=:\n]*[=:][\t\v\f \x{85}\x{a0}]*(?s:"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*')(.*)`)
	// blankOrComment matches what may follow a quoted value.
	blankOrComment = naming.LazyRegexp(`^(\s*$|\s+#)`)

	errTooLarge = fmt.Errorf("references to variables add more than %d MiB; check for values that repeat one another", maxReferencedBytes>>20)
)

// parseDotenv adds a file's variables to values. Its errors never quote the content.
func parseDotenv(r io.Reader, file string, values map[string]string, lookup func(string) (string, bool)) error {
	text, err := readText(r, file)
	if err != nil {
		return err
	}
	lines := slices.Collect(strings.Lines(text))
	if i := slices.IndexFunc(lines, func(line string) bool { return strings.Count(line, "${") > maxLineReferences }); i >= 0 {
		return userfile.Errorf(file, i+1, "the line has more than %d references to variables; split it", maxLineReferences)
	}
	if err := checkQuotes(file, text); err != nil {
		return err
	}
	earlier := maps.Clone(values)
	if err = expandDotenv(text, values, lookup); err == nil {
		return nil
	}
	if value := openQuote().FindStringSubmatch(err.Error()); value != nil {
		before, _, _ := strings.CutLast(text, value[1]+"\n")
		return userfile.Errorf(file, strings.Count(before, "\n")+1, "a quote is not closed; add one at the end of the value")
	}
	// Most of compose-go's errors have no line, so find the shortest beginning of the file that fails.
	line := sort.Search(len(lines), func(count int) bool {
		err := expandDotenv(strings.Join(lines[:count], ""), maps.Clone(earlier), lookup)
		return err != nil && !openQuote().MatchString(err.Error())
	})
	return userfile.Errorf(file, line, "%s", describeDotenvError(err))
}

// checkQuotes refuses text after a closing quote. compose-go takes that for another variable, so A="p"ssword would be p.
func checkQuotes(file, text string) error {
	for _, m := range quotedValue().FindAllStringSubmatchIndex(text, -1) {
		if !blankOrComment().MatchString(text[m[2]:m[3]]) {
			return userfile.Errorf(file, strings.Count(text[:m[0]], "\n")+1,
				"text follows the value's closing quote; put the whole value in one pair of quotes, and write \\ before such a quote inside it")
		}
	}
	return nil
}

// expandDotenv runs compose-go's parser, within the limit on what references may add.
func expandDotenv(text string, values map[string]string, lookup func(string) (string, bool)) error {
	added := 0
	err := dotenv.ParseWithFormat(strings.NewReader(text), "", values, func(name string) (string, bool) {
		value, found := lookup(name)
		if !found {
			value, found = values[name]
		}
		if added += len(value); added > maxReferencedBytes {
			return "", true
		}
		return value, found
	}, dotenv.DotEnv)
	if added > maxReferencedBytes {
		return errTooLarge
	}
	return err
}

func describeDotenvError(err error) string {
	required, isRequired := errors.AsType[*template.MissingRequiredError](err)
	switch {
	case errors.Is(err, errTooLarge):
		return err.Error()
	case isRequired:
		return "required variable " + required.Variable + " is missing a value; set it"
	case nameError().MatchString(err.Error()):
		return "the line does not begin with a variable's name; write one NAME=VALUE on each line"
	}
	return "the value has an invalid ${...} reference; put a value with a literal $ in single quotes"
}

// readText returns a file as text, in lines that each end with a line feed.
func readText(r io.Reader, file string) (string, error) {
	content, err := userfile.ReadFrom(file, r, userfile.MaxSettingsBytes)
	if err != nil {
		return "", err
	}
	text, err := userfile.Text(file, content)
	return text + "\n", err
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
