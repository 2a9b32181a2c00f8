package userfile

import (
	"cmp"
	"errors"
	"io"
	"iter"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Limits on the structure of a YAML or JSON file.
const (
	// MaxValues limits the values in a file, with its aliases expanded. Before parsing, it limits the punctuation.
	MaxValues = 500_000
	MaxDepth  = 100
	// MaxKeys limits the keys of one mapping, because the YAML package compares each with every other.
	MaxKeys = 5_000
	// MaxExpandedBytes limits the text of a file, with its aliases or variables expanded.
	MaxExpandedBytes = 16 << 20
)

// YAML returns the root of each document in a stream of YAML or JSON, except those that are empty. The documents are within
// the limits, and have no cycle or duplicate key, so the caller may follow their aliases. Their tags are standard, or
// Compose's; for any other kind of file, use [Documents].
func YAML(file string, content []byte) (documents []*yaml.Node, _ error) {
	text, err := Text(file, content)
	if err != nil {
		return nil, err
	}
	if countPunctuation(text) > MaxValues {
		return nil, Errorf(file, 0, "the file has more than %d values; split it", MaxValues)
	}
	source := respellJSON(text)
	m := meter{file: file, source: cursor{rest: source}, anchors: map[*yaml.Node]extent{}}
	decoder := yaml.NewDecoder(strings.NewReader(source))
	for {
		var document yaml.Node
		err := decoder.Decode(&document)
		if errors.Is(err, io.EOF) {
			return documents, nil
		}
		if err != nil {
			return nil, syntaxError(file, text, err)
		}
		root := document.Content[0]
		if _, err := m.measure(root, 1); err != nil {
			return nil, err
		}
		if !IsNull(root) {
			documents = append(documents, root)
		}
	}
}

// Documents is like [YAML] for a file that is not Compose's.
func Documents(file string, content []byte) ([]*yaml.Node, error) {
	documents, err := YAML(file, content)
	if err := cmp.Or(err, checkOutsideCompose(file, documents)); err != nil {
		return nil, err
	}
	return documents, nil
}

// Mapping is like [Documents] for a file that holds one mapping. An empty file gives an empty mapping.
func Mapping(file string, content []byte) (*yaml.Node, error) {
	documents, err := Documents(file, content)
	switch {
	case err != nil:
		return nil, err
	case len(documents) == 0:
		return &yaml.Node{Kind: yaml.MappingNode}, nil
	case len(documents) > 1:
		return nil, Errorf(file, documents[1].Line, "the file must have only one YAML document; remove the --- above this line")
	case documents[0].Kind != yaml.MappingNode:
		return nil, Errorf(file, documents[0].Line, "expected settings; write `NAME: VALUE` on each line")
	}
	return documents[0], nil
}

// IsNull reports whether a value is missing.
func IsNull(n *yaml.Node) bool { return n.ShortTag() == "!!null" }

// Resolve returns the node for which an alias stands, or else n.
func Resolve(n *yaml.Node) *yaml.Node { return cmp.Or(n.Alias, n) }

// Entries returns the keys and values of a mapping from [YAML], with aliases resolved. Those that it merges with << come last.
func Entries(mapping *yaml.Node) iter.Seq2[*yaml.Node, *yaml.Node] {
	return func(yield func(key, value *yaml.Node) bool) {
		seen := map[string]bool{}
		for pending := []*yaml.Node{mapping}; len(pending) > 0; {
			next := Resolve(pending[len(pending)-1])
			pending = pending[:len(pending)-1]
			for pair := range slices.Chunk(next.Content, 2) {
				key := Resolve(pair[0])
				if isMerge(key) {
					for _, merged := range slices.Backward(mergedBy(pair[1])) {
						pending = append(pending, merged)
					}
				} else if !seen[key.Value] {
					seen[key.Value] = true
					if !yield(key, Resolve(pair[1])) {
						return
					}
				}
			}
		}
	}
}

func isMerge(key *yaml.Node) bool { return key.ShortTag() == "!!merge" }

// mergedBy returns what the value of a merge key lists.
func mergedBy(value *yaml.Node) []*yaml.Node {
	if value.Kind == yaml.SequenceNode {
		return value.Content
	}
	return []*yaml.Node{value}
}

// countPunctuation returns how many characters could introduce a value, without the memory that parsing them would take.
func countPunctuation(text string) (count int) {
	for i := range len(text) {
		switch text[i] {
		case ',', '[', '{':
			count++
		case ' ', '\t', '\n':
			if i > 0 && strings.IndexByte(":-?", text[i-1]) >= 0 {
				count++
			}
		}
	}
	return count
}

// extent is the size of a value with its aliases expanded.
type extent struct{ values, bytes, depth int }

// meter checks the documents of one file, in time that is proportional to their text.
type meter struct {
	file    string
	source  cursor
	total   extent
	anchors map[*yaml.Node]extent // of those that are complete
}

// measure adds n, which is at the given level, to the total. It returns the number of levels in n.
func (m *meter) measure(n *yaml.Node, level int) (depth int, _ error) {
	before := m.total
	own := extent{values: 1, bytes: len(n.Value), depth: 1}
	if n.Kind == yaml.AliasNode {
		var complete bool
		if own, complete = m.anchors[n.Alias]; !complete {
			return 0, Errorf(m.file, n.Line, "the alias *%s is inside its own anchor; remove it", n.Value)
		}
	}
	m.total.values += own.values
	m.total.bytes += own.bytes
	if err := m.check(n, level+own.depth-1); err != nil {
		return 0, err
	}
	depth = own.depth
	for _, child := range n.Content {
		below, err := m.measure(child, level+1)
		if err != nil {
			return 0, err
		}
		depth = max(depth, below+1)
	}
	if n.Anchor != "" {
		m.anchors[n] = extent{m.total.values - before.values, m.total.bytes - before.bytes, depth}
	}
	return depth, nil
}

func (m *meter) check(n *yaml.Node, deepest int) error {
	switch {
	case deepest > MaxDepth:
		return tooDeep(m.file, n.Line)
	case m.total.values > MaxValues:
		return Errorf(m.file, n.Line, "with its aliases expanded, the file has more than %d values; split it, or use fewer aliases", MaxValues)
	case m.total.bytes > MaxExpandedBytes:
		return Errorf(m.file, n.Line, "with its aliases expanded, the file is larger than %d MiB; use fewer aliases", MaxExpandedBytes>>20)
	case hasUnknownTag(n, &m.source):
		return Errorf(m.file, n.Line, tagAdvice)
	case n.Kind == yaml.MappingNode:
		return checkKeys(m.file, n)
	case n.Kind == yaml.ScalarNode && n.Style == 0 && hasNoBreakSeparator(n.Value):
		return Errorf(m.file, n.Line, noBreakSpaceAdvice)
	}
	return nil
}

func tooDeep(file string, line int) error {
	return Errorf(file, line, "the values are nested more than %d deep; check for brackets that are not closed", MaxDepth)
}

func checkKeys(file string, mapping *yaml.Node) error {
	if len(mapping.Content) > 2*MaxKeys {
		return Errorf(file, mapping.Line, "the mapping has more than %d keys; split it", MaxKeys)
	}
	lines := make(map[string]int, len(mapping.Content)/2)
	isNotMapping := func(n *yaml.Node) bool { return Resolve(n).Kind != yaml.MappingNode }
	for pair := range slices.Chunk(mapping.Content, 2) {
		key, line := Resolve(pair[0]), pair[0].Line
		switch {
		case key.Kind != yaml.ScalarNode:
			return Errorf(file, line, "a key must be text; quote a value that begins with {{ or, if the file is a template, render it first")
		case lines[key.Value] != 0:
			return Errorf(file, line, "%.80s is set twice, here and in line %d; remove one", key.Value, lines[key.Value])
		case isMerge(key) && slices.ContainsFunc(mergedBy(pair[1]), isNotMapping):
			return Errorf(file, line, "<< merges only mappings; give it an alias of one, such as *defaults")
		case key.Style == 0 && strings.Trim(key.Value, noBreakSpace) != key.Value:
			return Errorf(file, line, noBreakSpaceAdvice)
		}
		lines[key.Value] = line
	}
	return nil
}
