package compose

import (
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file refuses what compose-go would drop without a word. It reads the files as they are written.

const (
	extensionKey = "x-fairlead"

	// extensionHomes lists patterns for [fieldPath.matches].
	extensionHomes = "services.* services.*.volumes.* networks.*"

	// freeMappings are the fields whose keys are not Compose's.
	freeMappings = "annotations args driver_opts environment labels options " + extensionKey
)

// fieldPath has the keys and indexes that lead to a value.
type fieldPath []string

func (p fieldPath) String() string { return strings.Join(p, ".") }

// matches reports whether p fits one of the patterns, which are separated by spaces. A * stands for one key or index.
func (p fieldPath) matches(patterns string) bool {
	fits := func(step, pattern string) bool { return pattern == "*" || pattern == step }
	for pattern := range strings.FieldsSeq(patterns) {
		if slices.EqualFunc(p, strings.Split(pattern, "."), fits) {
			return true
		}
	}
	return false
}

// isFree reports whether p is in one of the [freeMappings]. A service or network may have the name of one.
func (p fieldPath) isFree() bool {
	return len(p) > 2 && slices.ContainsFunc(p[2:], func(step string) bool { return hasWord(freeMappings, step) })
}

// checkWritten checks n, which is at path in file, and all below it.
func (t *translator) checkWritten(file string, path fieldPath, n *yaml.Node) {
	switch n.Kind {
	case yaml.SequenceNode:
		for i, item := range n.Content {
			t.checkWritten(file, append(path, strconv.Itoa(i)), userfile.Resolve(item))
		}
	case yaml.MappingNode:
		for key, value := range userfile.Entries(n) {
			isExtension := strings.HasPrefix(key.Value, "x-") && !path.isFree()
			if isExtension {
				t.checkExtensionKey(file, path, key, value)
			}
			if !isExtension || len(path) > 0 { // what the top level holds for aliases is checked where they are used
				t.checkWritten(file, append(path, key.Value), value)
			}
		}
	}
}

// checkExtensionKey refuses a key of parent that is meant for Fairlead, but would be ignored as another tool's.
func (t *translator) checkExtensionKey(file string, parent fieldPath, key, value *yaml.Node) {
	at, path := place{file, key.Line}, append(parent, key.Value).String()
	switch {
	case naming.Closest(key.Value, []string{extensionKey}) == "":
	case key.Value != extensionKey:
		t.addAt(at, manifest.UnknownField, path, "unknown field; did you mean %s?", extensionKey)
	case len(parent) == 0 && hasOnlyKey(value, previewsKey):
	case !parent.matches(extensionHomes) && !hasAnchor(value):
		t.addAt(at, manifest.UnknownField, path, "would have no effect here; put it directly under a service, a network or a service's volume; "+
			"at the top level, it takes only %s", previewsKey)
	}
}

func hasOnlyKey(n *yaml.Node, key string) bool {
	return n.Kind == yaml.MappingNode && len(n.Content) == 2 && n.Content[0].Value == key
}

func hasAnchor(n *yaml.Node) bool { return n.Anchor != "" || slices.ContainsFunc(n.Content, hasAnchor) }
