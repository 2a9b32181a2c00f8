package logs

import (
	"bytes"
	"encoding/binary"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// maxLiterals is the number of alternatives above which looking for each is no faster than the expression.
const maxLiterals = 32

// pattern selects lines with a regular expression. Package regexp is much slower than a search for a string, so it
// sees only the lines that have one of the strings that a match needs. A nil pattern selects all lines. A pattern is
// not safe for concurrent use.
type pattern struct {
	re       *regexp.Regexp
	literals [][]byte // empty if every line must be tried
	fold     bool     // the literals are in lower case, and so must be the text

	folded []byte
	starts []int
}

func compilePattern(expr string) (*pattern, error) {
	if expr == "" {
		return nil, nil
	}
	re, err := workload.CompileLogPattern(expr)
	if err != nil {
		return nil, err
	}
	parsed, _ := syntax.Parse(expr, syntax.Perl) // it has been compiled
	required := requiredLiterals(parsed)
	p := &pattern{re: re, fold: slices.ContainsFunc(required, func(l literal) bool { return l.fold })}
	for _, l := range required {
		text := []byte(l.text)
		if p.fold {
			text = appendLower(nil, text)
		}
		p.literals = append(p.literals, text)
	}
	return p, nil
}

type literal struct {
	text string
	fold bool
}

// requiredLiterals returns strings of which every match contains at least one, or nil if it finds none.
func requiredLiterals(re *syntax.Regexp) (literals []literal) {
	switch re.Op {
	case syntax.OpLiteral:
		return searchablePart(string(re.Rune), re.Flags&syntax.FoldCase != 0)
	case syntax.OpCapture, syntax.OpPlus:
		return requiredLiterals(re.Sub[0])
	case syntax.OpRepeat:
		if re.Min > 0 {
			return requiredLiterals(re.Sub[0])
		}
	case syntax.OpConcat:
		for _, sub := range re.Sub {
			if other := requiredLiterals(sub); shortest(other) > shortest(literals) {
				literals = other
			}
		}
	case syntax.OpAlternate:
		for _, sub := range re.Sub {
			other := requiredLiterals(sub)
			if literals = append(literals, other...); other == nil || len(literals) > maxLiterals {
				return nil
			}
		}
	}
	return literals
}

// searchablePart returns the longest part of a literal that matches only its own bytes, apart from ASCII case.
func searchablePart(text string, fold bool) []literal {
	parts := strings.FieldsFunc(text, func(r rune) bool {
		foldsBeyondASCII := r >= utf8.RuneSelf || strings.ContainsRune("kKsS", r) // as to the Kelvin sign
		return r == utf8.RuneError || fold && foldsBeyondASCII
	})
	if len(parts) == 0 {
		return nil
	}
	return []literal{{slices.MaxFunc(parts, func(a, b string) int { return len(a) - len(b) }), fold}}
}

func shortest(literals []literal) int {
	if len(literals) == 0 {
		return 0
	}
	return len(slices.MinFunc(literals, func(a, b literal) int { return len(a.text) - len(b.text) }).text)
}

func (p *pattern) matches(l line) bool { return p == nil || p.re.Match(l.text) }

// appendSelected appends the lines of block that match, or that mark a gap, where a match may be missing. hasNotes is
// false if there are none of the latter.
func (p *pattern) appendSelected(lines []line, block []byte, hasNotes bool) []line {
	try := func(raw []byte) {
		if l := parseLine(raw); l.isNote() || p.matches(l) {
			lines = append(lines, l)
		}
	}
	if p == nil || len(p.literals) == 0 {
		for raw := range bytes.Lines(block) {
			try(raw)
		}
		return lines
	}
	text := block
	if p.starts = p.starts[:0]; p.fold {
		p.folded = appendLower(p.folded[:0], block)
		text = p.folded
	}
	for _, literal := range p.literals {
		p.findLines(text, literal)
	}
	if hasNotes {
		p.findLines(block, []byte(shim.NotePrefix))
	}
	slices.Sort(p.starts)
	for _, start := range slices.Compact(p.starts) {
		raw, _, _ := bytes.Cut(block[start:], []byte{'\n'})
		try(raw)
	}
	return lines
}

// findLines adds to p.starts the offsets of the lines that contain literal.
func (p *pattern) findLines(block, literal []byte) {
	for from := 0; ; {
		i := bytes.Index(block[from:], literal)
		if i < 0 {
			return
		}
		p.starts = append(p.starts, from+bytes.LastIndexByte(block[from:from+i], '\n')+1)
		end := bytes.IndexByte(block[from+i:], '\n')
		if end < 0 {
			return
		}
		from += i + end + 1
	}
}

// appendLower appends text with a bit set in every byte that turns ASCII letters to lower case, and keeps newlines. Other
// bytes may change too, which only adds candidates.
func appendLower(dst, text []byte) []byte {
	const letterBits = 0x4040404040404040
	for ; len(text) >= 8; text = text[8:] {
		word := binary.LittleEndian.Uint64(text)
		dst = binary.LittleEndian.AppendUint64(dst, word|word&letterBits>>1)
	}
	for _, b := range text {
		dst = append(dst, b|b&0x40>>1)
	}
	return dst
}
