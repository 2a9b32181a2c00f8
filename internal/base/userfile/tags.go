package userfile

import (
	"slices"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// This file finds unquoted text that YAML takes for a tag or an anchor, and so leaves out of the value. The errors do not
// quote that text, which may be a password.

const (
	tagAdvice    = "YAML reads text that begins with ! as a tag; quote a value that begins with !"
	anchorAdvice = "the anchor has no value; quote a value that begins with &"
)

var (
	standardTags = strings.Fields("!!str !!int !!float !!bool !!null !!binary !!timestamp !!merge !!map !!seq !!set !!omap !!pairs")
	composeTags  = []string{"!reset", "!override"}
)

// hasUnknownTag reports whether n, which is in the text that source reads, has a tag that neither YAML nor Compose defines.
func hasUnknownTag(n *yaml.Node, source *cursor) bool {
	if n.Style&yaml.TaggedStyle != 0 {
		return !slices.Contains(standardTags, n.Tag) && !slices.Contains(composeTags, n.Tag)
	}
	// The YAML package keeps no trace of a lone !, as in `! grep -q error log`.
	isPlain := n.Kind == yaml.ScalarNode && n.Style == 0
	return isPlain && strings.HasPrefix(source.seek(n), "!")
}

// checkOutsideCompose refuses what only a Compose file has a use for: its tags, and an anchor on an empty extension field.
func checkOutsideCompose(file string, nodes []*yaml.Node) error {
	for _, n := range nodes {
		if slices.Contains(composeTags, n.Tag) {
			return Errorf(file, n.Line, tagAdvice)
		}
		if n.Anchor != "" && n.Value == "" && IsNull(n) {
			return Errorf(file, n.Line, anchorAdvice)
		}
		if err := checkOutsideCompose(file, n.Content); err != nil {
			return err
		}
	}
	return nil
}

// cursor moves forward through a file, and counts lines and columns as the YAML package does, but from zero.
type cursor struct {
	rest         string
	line, column int
}

// seek returns the text from the start of n, or "" if the cursor has passed it.
func (c *cursor) seek(n *yaml.Node) string {
	line, column := n.Line-1, n.Column-1
	for c.rest != "" && (c.line < line || c.line == line && c.column < column) {
		r, size := utf8.DecodeRuneInString(c.rest)
		c.rest = c.rest[size:]
		c.column++
		if strings.ContainsRune("\n\u0085\u2028\u2029", r) {
			c.line, c.column = c.line+1, 0
		}
	}
	if c.line != line || c.column != column {
		return ""
	}
	return c.rest
}
