package cli

import (
	"cmp"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// envStatement matches a blank line, a comment or an assignment. Its groups are the name and the
// double-quoted, single-quoted or unquoted value.
var envStatement = regexp.MustCompile(`^[ \t]*(?:#.*|(?:export[ \t]+)?([\w.-]+)[ \t]*=` +
	`(?:[ \t]*(?:"((?s:[^"\\]|\\.)*)"|'([^']*)'|([^\s"'].*?)))??` +
	`(?:[ \t]+(?:#.*)?)?)?(?:\n|$)`)

var envEscapes = strings.NewReplacer(`\n`, "\n", `\r`, "\r", `\"`, `"`, `\\`, `\`)

// parseEnvFile parses NAME=VALUE lines. It expands no variables, which would corrupt passwords that
// contain a dollar sign, and its errors never quote the content.
func parseEnvFile(file string, content []byte) (map[string]string, error) {
	text := strings.ReplaceAll(strings.TrimPrefix(string(content), "\ufeff"), "\r\n", "\n")
	values := map[string]string{}
	for line := 1; text != ""; {
		m := envStatement.FindStringSubmatch(text)
		if m == nil || strings.Contains(m[0], "\x00") || !utf8.ValidString(m[0]) {
			return nil, errcode.New(errcode.Invalid, "write one NAME=VALUE on each line, in UTF-8, and close all quotes",
				"cannot parse line %d of %s", line, file)
		}
		if name := m[1]; name != "" {
			values[name] = cmp.Or(envEscapes.Replace(m[2]), m[3], m[4])
		}
		text, line = text[len(m[0]):], line+strings.Count(m[0], "\n")
	}
	return values, nil
}
