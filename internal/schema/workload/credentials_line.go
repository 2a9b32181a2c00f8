package workload

import (
	"regexp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// linePatterns find credentials that only the rest of their command line reveals. Each pattern captures the value.
type linePatterns []func() *regexp.Regexp

// clientPasswords finds the password that a well-known client takes by a short option, which means something else to
// other programs.
var clientPasswords = linePatterns{
	clientPassword(`(?:mysql|mariadb)[\w-]*`, `-p`),
	clientPassword(`(?:redis|valkey)-cli`, `-a +`),
	clientPassword(`mongo(?:sh|dump|restore)?|sshpass`, `-p *`),
	clientPassword(`curl`, `(?:-[a-z]*u *|--user +)["']?[^\s:]*:`),
}

// clientPassword returns a pattern for the text that follows an option of a program, unless that refers to a variable.
func clientPassword(program, option string) func() *regexp.Regexp {
	const (
		// commandStart rules out the value of an option, as in "--db mongo", but not a script after "sh -c".
		commandStart = `(?:^|[;&|(\n]\s*|(?:^|\s)(?:-[a-z]*c|--|[^-\s]\S*) +)["']?(?:\S*/)?`
		// arguments ends at "--" and at the end of a shell's command.
		arguments = `(?: +(?:[^\s;&|-]|-[^\s-]|--\S)[^\s;&|]*)*? +`
	)
	return naming.LazyRegexp(commandStart + `(?:` + program + `)` + arguments + option + `["']?([^\s"'$-][^\s"']*)`)
}

// possibleCredentials finds values that are often credentials, but may be ordinary settings: that of an option, header or
// parameter with a name such as "key" or "auth", and a password in SQL.
var possibleCredentials = linePatterns{
	naming.LazyRegexp(`(?i)(?:(?:^|\s)--?` + possibleName + ` +|\b` + possibleName + `(?:=|: +)|api-?key:)["']?([^\s"'$/.-][^\s"';&]*)`),
	naming.LazyRegexp(`(?i)\b(?:password|identified by) +'([^']+)'`),
}

const possibleName = `(?:[\w.-]*[_.-])?(?:(?:api)?key|auth|credentials?|token|secret|session|cookie)`

// ordinarySetting matches values such as "v2", "disabled" and "orders.created". To redact them would garble logs.
var ordinarySetting = naming.LazyRegexp(`^(?:.{0,7}|[a-z_./-]+)$`)

// lineMatch is a value in a command, and the index of the argument in which it begins.
type lineMatch struct {
	value    string
	argument int
}

func (patterns linePatterns) find(command []string) (matches []lineMatch) {
	starts, offset := make([]int, len(command)), 0
	for i, argument := range command {
		starts[i], offset = offset, offset+len(argument)+len(" ")
	}
	line := strings.Join(command, " ")
	for _, pattern := range patterns {
		for _, m := range pattern().FindAllStringSubmatchIndex(line, -1) {
			next, _ := slices.BinarySearch(starts, m[2]+1)
			matches = append(matches, lineMatch{line[m[2]:m[3]], next - 1})
		}
	}
	return matches
}
