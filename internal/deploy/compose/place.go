package compose

import (
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// This file finds where a field is written.

// place is a line of a file. The zero value is an unknown place.
type place struct {
	file string
	line int
}

// sourceDocument is one YAML document of a project.
type sourceDocument struct {
	file string
	root *yaml.Node
}

// dotted rewrites a path such as volumes[0].bind as volumes.0.bind.
var dotted = strings.NewReplacer("[", ".", "]", "").Replace

// locate returns the place of the field at path or, if it is not written, of the nearest one above it. Later documents take precedence.
func locate(documents []sourceDocument, path string) (best place) {
	path = dotted(path) + "."
	fewest := len(path)
	for _, d := range slices.Backward(documents) {
		if line, rest := descend(d.root, path); len(rest) < fewest {
			best, fewest = place{d.file, line}, len(rest)
		}
	}
	return best
}

// descend follows path, in which each step ends with a dot, as far as it exists below n. A key may itself have dots.
func descend(n *yaml.Node, path string) (line int, rest string) {
	rest = path
	try := func(step string, stepLine int, value *yaml.Node) {
		below, ok := strings.CutPrefix(path, step+".")
		if !ok {
			return
		}
		deeper, left := descend(value, below)
		if deeper == 0 {
			deeper = stepLine
		}
		if len(left) < len(rest) {
			line, rest = deeper, left
		}
	}
	switch n.Kind {
	case yaml.MappingNode:
		for key, value := range userfile.Entries(n) {
			try(key.Value, key.Line, value)
		}
	case yaml.SequenceNode:
		step, _, _ := strings.Cut(path, ".")
		if i, err := strconv.ParseUint(step, 10, 31); err == nil && int(i) < len(n.Content) {
			try(step, n.Content[i].Line, userfile.Resolve(n.Content[i]))
		}
	}
	return line, rest
}
