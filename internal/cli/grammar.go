package cli

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// onlyNamedCommand makes the parser omit the top-level commands that args does not select, because
// building all of them takes longer than running most. It omits nothing if the command is unknown.
func onlyNamedCommand(args []string) kong.Option {
	for len(args) > 2 && slices.Contains([]string{"--api", "--data", "--context", "--output", "-o"}, args[0]) {
		args = args[2:]
	}
	var others []string
	found := false
	for field := range reflect.TypeFor[commands]().Fields() {
		if _, isCommand := field.Tag.Lookup("cmd"); !isCommand {
			continue
		}
		if len(args) > 0 && args[0] == cmp.Or(field.Tag.Get("name"), strings.ToLower(field.Name)) {
			found = field.Name != "Reference" // it prints every command
		} else {
			others = append(others, field.Name)
		}
	}
	if !found {
		return kong.IgnoreFields()
	}
	return kong.IgnoreFields(`^commands\.(` + strings.Join(others, "|") + `)$`)
}
