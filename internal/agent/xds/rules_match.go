package xds

import (
	"cmp"
	"fmt"
	"net/url"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// Rules compare decoded paths and queries, and Envoy compares them as they were sent. Its normalization would change
// what it forwards, so the patterns here accept every spelling instead.
const (
	// These match what some servers take for a slash, and what they drop from a segment or from a path.
	anySlash       = `(?:[/\\]|%2[Ff]|%5[Cc])`
	pathParameters = `(?:(?:;|%3[Bb])[^/]*)?`
	pathRemainder  = `(?:(?:%3[Ff]|%23|%00).*)?`

	dotSegment = `.*` + anySlash + `(?:\.|%2[Ee]){1,2}` + pathParameters + `(?:` + anySlash + `.*)?` + pathRemainder
)

// endOfText is the key of what may precede a "$".
const endOfText = -1

var (
	pathSpellings    = map[rune]string{'/': `/`}
	misreadSpellings = map[rune]string{'/': `(?:` + pathParameters + anySlash + `)+`, endOfText: pathParameters + pathRemainder}
	querySpellings   = map[rune]string{' ': `(?:\+|%20)`, '+': `%2[Bb]`}
)

func newRuleEntry(e *rules.Entry) ruleEntry {
	m, conditions := e.Match, matchAll()
	if e.Host != "" {
		conditions.Headers = append(conditions.Headers, headerMatches(":authority", hostPattern(e.Host)))
	}
	if m.Method != "" {
		conditions.Headers = append(conditions.Headers, fieldMatcher(rules.Field{Name: ":method", Value: m.Method}))
	}
	for _, f := range m.Headers {
		conditions.Headers = append(conditions.Headers, fieldMatcher(f))
	}
	for _, f := range m.Query {
		if !f.Regexp {
			f.Value = regexp.QuoteMeta(f.Value)
		}
		value := &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_SafeRegex{SafeRegex: regex(encoded(f.Value, querySpellings))}}
		conditions.QueryParameters = append(conditions.QueryParameters, &routev3.QueryParameterMatcher{
			Name: url.QueryEscape(f.Name), QueryParameterMatchSpecifier: &routev3.QueryParameterMatcher_StringMatch{StringMatch: value},
		})
	}
	pattern := m.Path
	switch prefix := strings.TrimRight(m.Path, "/"); {
	case m.PathType == rules.Exact:
		pattern = quotePath(m.Path)
	case m.PathType == rules.Prefix && prefix == "":
		return ruleEntry{Entry: e, match: conditions}
	case m.PathType == rules.Prefix:
		pattern = quotePath(prefix) + `(?:/.*)?`
	}
	return ruleEntry{
		Entry: e, match: narrowed(pathMatches(encoded(pattern, pathSpellings)), conditions),
		misread: narrowed(pathMatches(encoded(pattern, misreadSpellings)+pathParameters+pathRemainder), conditions),
	}
}

// hostPattern matches the authorities that have a host name, which may be a wildcard.
func hostPattern(host string) string {
	return `(?i)` + strings.Replace(regexp.QuoteMeta(host), `\*`, `.+`, 1) + `\.?(:\d*)?`
}

func fieldMatcher(f rules.Field) *routev3.HeaderMatcher {
	m := headerMatches(strings.ToLower(f.Name), `(?s:`+f.Value+`)`)
	if !f.Regexp {
		m.GetStringMatch().MatchPattern = &matcherv3.StringMatcher_Exact{Exact: f.Value}
	}
	return m
}

func regex(pattern string) *matcherv3.RegexMatcher { return &matcherv3.RegexMatcher{Regex: pattern} }

func pathMatches(pattern string) *routev3.RouteMatch {
	return &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_SafeRegex{SafeRegex: regex(pattern)}}
}

// narrowed returns m with the conditions of other, except its path.
func narrowed(m, other *routev3.RouteMatch) *routev3.RouteMatch {
	return &routev3.RouteMatch{
		PathSpecifier: m.GetPathSpecifier(), RuntimeFraction: cmp.Or(m.GetRuntimeFraction(), other.GetRuntimeFraction()),
		Headers:         slices.Concat(m.GetHeaders(), other.GetHeaders()),
		QueryParameters: slices.Concat(m.GetQueryParameters(), other.GetQueryParameters()),
	}
}

// quotePath returns a pattern for the decoded form of a path, in which an escaped slash stays escaped.
func quotePath(path string) string {
	segments := strings.Split(path, "/")
	for i, s := range segments {
		if decoded, err := url.PathUnescape(s); err == nil && utf8.ValidString(decoded) {
			s = decoded
		}
		segments[i] = strings.ReplaceAll(regexp.QuoteMeta(s), "/", "%2[Ff]")
	}
	return strings.Join(segments, "/")
}

// encoded turns a valid pattern for decoded text into one for the same text with any characters percent-encoded.
// spellings has the patterns of the exceptions. A class accepts only the escapes of its ASCII characters.
func encoded(pattern string, spellings map[rune]string) string {
	re, err := syntax.Parse(pattern, syntax.Perl|syntax.DotNL)
	if err != nil { // a literal has outgrown the parser's limits
		re = &syntax.Regexp{Op: syntax.OpNoMatch}
	}
	return spell(re, spellings)
}

// spell returns the result of encoded as a single term.
func spell(re *syntax.Regexp, spellings map[rune]string) string {
	escape := func(r rune) string {
		return cmp.Or(spellings[r], "(?i:"+strings.ReplaceAll(fmt.Sprintf(" % X", string(r)), " ", "%")+")")
	}
	var terms []string
	for _, sub := range re.Sub {
		terms = append(terms, spell(sub, spellings))
	}
	separator := ""
	switch re.Op {
	case syntax.OpConcat, syntax.OpCapture:
	case syntax.OpAlternate:
		separator = "|"
	case syntax.OpStar, syntax.OpPlus, syntax.OpQuest, syntax.OpRepeat:
		repeated := syntax.Regexp{Op: re.Op, Min: re.Min, Max: re.Max, Sub: []*syntax.Regexp{{Op: syntax.OpLiteral, Rune: []rune{'0'}}}}
		terms = append(terms, strings.TrimPrefix(repeated.String(), "0"))
	case syntax.OpLiteral:
		for _, r := range re.Rune {
			ways := []string{escape(r)}
			if spellings[r] == "" {
				ways = append(ways, regexp.QuoteMeta(string(r)))
			}
			for other := unicode.SimpleFold(r); re.Flags&syntax.FoldCase != 0 && other != r; other = unicode.SimpleFold(other) {
				ways = append(ways, escape(other), string(other))
			}
			terms = append(terms, "(?:"+strings.Join(ways, "|")+")")
		}
	case syntax.OpCharClass:
		terms, separator = []string{re.String()}, "|"
		for i := 0; i < len(re.Rune); i += 2 {
			for r := max(re.Rune[i], ' '); r <= min(re.Rune[i+1], '~'); r++ {
				terms = append(terms, escape(r))
			}
		}
	case syntax.OpEndText:
		terms = []string{spellings[endOfText], "$"}
	default:
		terms = []string{re.String()}
	}
	return "(?:" + strings.Join(terms, separator) + ")"
}
