package install

import (
	"fmt"
	"regexp"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// Setting is a key of a role's configuration file, with a value in YAML.
type Setting struct{ Key, Value string }

// config is the text of a role's configuration file. It is edited as text, because most of it is comments.
type config string

// get returns the value of a key, or "" if it is not set.
func (c config) get(key string) string {
	var values map[string]any
	if yaml.Unmarshal([]byte(c), &values) != nil || values[key] == nil {
		return ""
	}
	return fmt.Sprint(values[key])
}

// with returns c with the setting in place of any earlier value.
func (c config) with(s Setting) config {
	line := s.Key + ": " + s.Value + "\n"
	if earlier := c.get(s.Key); earlier != "" && earlier == config(line).get(s.Key) {
		return c
	}
	text := string(c)
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	entry := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(s.Key) + `:.*\n(?:[ \t-].*\n)*`)
	if !entry.MatchString(text) {
		return config(text + line)
	}
	return config(entry.ReplaceAllLiteralString(text, line))
}

// check refuses what the service could not read. file is its name, for errors.
func (c config) check(file string) error {
	if _, err := userfile.Mapping(file, []byte(c)); err != nil {
		return err
	}
	return yaml.UnmarshalStrict([]byte(c), new(map[string]any))
}
