package cli

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

type configFlag struct {
	Config serverConfigFile `placeholder:"FILE" help:"YAML file whose keys are the names of this command's flags. Flags and environment variables override it."`
}

// serverConfigFile is the path of a server role's configuration file.
type serverConfigFile string

// addResolver loads the file, and makes the parser take unset flags from it.
func (path serverConfigFile) addResolver(ctx *kong.Context) error {
	content, err := userfile.Read(string(path), userfile.MaxSettingsBytes)
	if err != nil {
		return fmt.Errorf("cannot read --config: %w", err)
	}
	values, err := parseServerConfig(string(path), content, configurableFlags(ctx.Selected()))
	if err != nil {
		return err
	}
	ctx.AddResolver(kong.ResolverFunc(func(_ *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
		if slices.ContainsFunc(flag.Envs, func(name string) bool { return os.Getenv(name) != "" }) {
			return nil, nil
		}
		return values[flag.Name], nil
	}))
	return nil
}

// configurableFlags returns the flags that a command's configuration file may set, by name.
func configurableFlags(command *kong.Node) map[string]*kong.Flag {
	flags := map[string]*kong.Flag{}
	for _, f := range slices.Concat(command.AllFlags(false)...) {
		if !slices.Contains([]string{"config", "context", "help", "output", "version"}, f.Name) {
			flags[f.Name] = f
		}
	}
	return flags
}

// parseServerConfig checks every setting, including those that a flag overrides. It returns the values
// in the form that kong's decoders accept.
func parseServerConfig(file string, content []byte, flags map[string]*kong.Flag) (map[string]any, error) {
	root, err := userfile.Mapping(file, content)
	if err != nil {
		return nil, err
	}
	values := map[string]any{}
	for key, node := range userfile.Entries(root) {
		name := key.Value
		if flags[name] == nil {
			hint := "use the name of a flag, without the leading dashes"
			if near := naming.Closest(name, slices.Sorted(maps.Keys(flags))); near != "" {
				hint = "did you mean " + near + "?"
			}
			return nil, userfile.Errorf(file, key.Line, "unknown setting %q; %s", name, hint)
		}
		if values[name], err = settingValue(flags[name], node); err != nil {
			return nil, userfile.Errorf(file, key.Line, "%s: %v", name, err)
		}
	}
	return values, nil
}

// settingValue checks a flag's value. Scalars stay text, so that they mean the same as on the command line.
func settingValue(flag *kong.Flag, node *yaml.Node) (value any, err error) {
	isNested := func(n *yaml.Node) bool { return userfile.Resolve(n).Kind != yaml.ScalarNode || userfile.IsNull(n) }
	switch {
	case userfile.IsNull(node):
		return nil, errors.New("the value is missing; give one, or remove the line")
	case node.Kind == yaml.ScalarNode:
		if value, err = scalarSetting(flag, node.Value); err != nil {
			return nil, err
		}
	case node.Kind == yaml.SequenceNode && flag.IsSlice() && !slices.ContainsFunc(node.Content, isNested):
		items := []any{}
		for _, item := range node.Content {
			items = append(items, userfile.Resolve(item).Value)
		}
		value = items
	case node.Kind == yaml.MappingNode && flag.IsMap() && !slices.ContainsFunc(node.Content, isNested):
		entries := map[string]any{}
		for key, entry := range userfile.Entries(node) {
			entries[key.Value] = entry.Value
		}
		value = entries
	case flag.IsSlice():
		return nil, errors.New("expected a list of values")
	case flag.IsMap():
		return nil, errors.New("expected a map of names to values")
	default:
		return nil, errors.New("expected one value; quote it if it begins with [, { or *")
	}
	scan, scratch := kong.Scan().PushTyped(value, kong.FlagValueToken), reflect.New(flag.Target.Type()).Elem()
	return value, flag.Mapper.Decode(&kong.DecodeContext{Value: flag.Value, Scan: scan}, scratch)
}

// scalarSetting converts the spellings that all files share to those of the command line.
func scalarSetting(flag *kong.Flag, text string) (string, error) {
	switch flag.Target.Interface().(type) {
	case bool, *bool:
		on, err := userfile.Bool(text)
		return strconv.FormatBool(on), err
	case int, *int, int32, int64, uint16, uint32, uint64:
		n, err := userfile.Whole(text)
		return strconv.FormatInt(n, 10), err
	}
	if flag.Enum != "" && !flag.EnumMap()[text] {
		return "", fmt.Errorf("must be one of %s", strings.Join(flag.EnumSlice(), ", "))
	}
	return text, nil
}
