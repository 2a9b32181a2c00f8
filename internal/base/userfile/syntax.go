package userfile

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
)

// This file names the likely cause of a syntax error.

const (
	noBreakSpace       = "\u00a0"
	noBreakSpaceAdvice = "the line has a no-break space, as text from a web page may; replace it with an ordinary space"
	fenceAdvice        = "the line is a Markdown code fence; remove it"
)

var (
	yamlMessage      = regexp.MustCompile(`(?s)^yaml: (?:line (\d+): )?(.*)$`)
	unknownAnchor    = regexp.MustCompile(`^unknown anchor '(.*)' referenced$`)
	malformedTag     = regexp.MustCompile(`tag handle|tag URI|URI escaped|UTF-8 octet|expected '[!>]'|expected whitespace or line break`)
	noBreakSeparator = regexp.MustCompile(`^([\w./-]+:|-)\x{a0}`)
	jsonOnly         = regexp.MustCompile(`[\x7f-\x9f\x{2028}\x{2029}]|\\[\\/]|\\u[dD][89abAB][[:xdigit:]]{2}\\u[dD][c-fC-F][[:xdigit:]]{2}`)
)

// hasNoBreakSeparator reports whether text was meant to be a key or a list's item, but has the wrong kind of space for that.
func hasNoBreakSeparator(text string) bool {
	return strings.Contains(text, noBreakSpace) && noBreakSeparator.MatchString(text)
}

// respellJSON rewrites the characters and escapes of a JSON file that the YAML package would refuse or change, such as an
// emoji's pair of escapes.
func respellJSON(text string) string {
	if !json.Valid([]byte(text)) {
		return text
	}
	return jsonOnly.ReplaceAllStringFunc(text, func(escape string) string {
		var character string
		_ = json.Unmarshal([]byte(`"`+escape+`"`), &character) // the text is valid
		return fmt.Sprintf(`\U%08x`, []rune(character)[0])
	})
}

// syntaxError converts an error of the YAML package.
func syntaxError(file, text string, err error) error {
	parts := yamlMessage.FindStringSubmatch(err.Error())
	if parts == nil {
		return Errorf(file, 0, "invalid YAML: %v", err)
	}
	line, _ := strconv.Atoi(cmp.Or(parts[1], "1")) // the package omits the first line's number
	problem := parts[2]
	if anchor := unknownAnchor.FindStringSubmatch(problem); anchor != nil {
		line = lineAt(text, max(strings.Index(text, "*"+anchor[1]), 0))
		return Errorf(file, line, "the alias has no earlier anchor; quote a value that begins with *")
	}
	switch {
	case strings.Contains(problem, "exceeded max depth"):
		return tooDeep(file, line)
	case strings.Contains(problem, "undefined tag handle") && parts[1] != "": // here the package counts lines from zero
		return Errorf(file, line+1, tagAdvice)
	case malformedTag.MatchString(problem):
		return Errorf(file, line, tagAdvice)
	case strings.Contains(problem, "control characters"):
		line = lineAt(text, max(strings.IndexFunc(text, isControl), 0))
		return Errorf(file, line, `the line has a control character; remove it, or write an escape such as "\e" in double quotes`)
	}
	if at, advice := findSlip(text, line); advice != "" {
		return Errorf(file, at, "%s", advice)
	}
	if strings.Contains(text, "{{") {
		return Errorf(file, line, "invalid YAML: %s; if the file is a template, render it first", problem)
	}
	return Errorf(file, line, "invalid YAML: %s; check the indentation, quotes and brackets from here on, and quote a value that has a colon", problem)
}

func isControl(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' }

// findSlip looks for a common slip around a line. The YAML package may report the line on either side of it.
func findSlip(text string, around int) (number int, advice string) {
	for line := range strings.Lines(text) {
		if number++; number < around-1 {
			continue
		}
		if number > around+1 {
			break
		}
		rest := strings.TrimLeft(line, " ")
		switch {
		case strings.HasPrefix(rest, "```"):
			return number, fenceAdvice
		case strings.HasPrefix(rest, "//"):
			return number, "a comment cannot begin with //; remove it, or use #"
		case strings.HasPrefix(rest, "\t") && !strings.HasPrefix(text, "{"): // JSON may have tabs
			return number, "the line is indented with a tab; use spaces"
		case strings.HasPrefix(rest, noBreakSpace), hasNoBreakSeparator(strings.TrimPrefix(rest, "- ")):
			return number, noBreakSpaceAdvice
		}
	}
	return 0, ""
}
