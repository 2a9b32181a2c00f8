package workload

import (
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// issuedTokenPattern matches the start of the tokens of providers that give theirs a fixed prefix, and of JSON Web Tokens.
const issuedTokenPattern = `\b(?:[sr]k_(?:live|test)_|whsec_|gh[opsur]_|github_pat_|glpat-|xox[abprs]-)[\w-]{6}|` +
	`\b(?:sk-|SG\.)[\w-]{20}|\beyJ[\w-]+\.eyJ`

var (
	credentialName = naming.LazyRegexp(`(?i)PASS|(_|\w)PWD|_PW$|SECRET|TOKEN|KEY|CREDENTIAL|SALT|PEPPER|PRIVATE|AUTH(ORIZATION)?$|_DSN|WEBHOOK|LICENSE|COOKIE$`)
	// credentialValue matches a URL with a user or a query, a connection string with a password, a bearer token and a private key.
	credentialValue = naming.LazyRegexp(`(?i)://[^/\s]*@|://\S*\?\S*=|\w:\S+@tcp\(|(password|pwd|secret|token|authorization)"?\s*[=:]|\bbearer \S|PRIVATE KEY`)
	issuedToken     = naming.LazyRegexp(issuedTokenPattern)
	// credentialOption matches an option that takes a credential, and captures that. It also finds one in a shell's script.
	credentialOption = naming.LazyRegexp(`(?i)(?:^|\s)--?(?:[\w.-]*(?:password|passwd|passphrase|secret|token|(?:api|access|secret|master)[_-]?key)|` +
		`(?:[\w.-]*[_.-]|require)?pass|masterauth)(?:=|\s+)["']?([^\s"'-][^\s"']*)`)
	// inlineCredentials capture one in a shell's script: the value of a variable or a header, unless it refers to another
	// variable, a URL with a user, and a provider's token.
	inlineCredentials = []func() *regexp.Regexp{
		naming.LazyRegexp(`(?i)(?:(?:password|\wpwd|secret|token)=|authorization: *bearer )["']?([^\s"'$][^\s"';&]*)`),
		naming.LazyRegexp(`(\w+://[^/\s]*@[^\s"']*)`),
		naming.LazyRegexp(`((?:` + issuedTokenPattern + `)[\w.-]*)`),
	}
)

// IsCredential guesses whether a variable's value must be kept from those who may only view the service.
func IsCredential(name, value string) bool {
	harmless := slices.Contains([]string{"", "true", "false"}, strings.ToLower(value)) || strings.HasSuffix(name, "_FILE")
	return !harmless && credentialName().MatchString(name) || HasCredential(value)
}

// HasCredential guesses whether text, such as an argument or a line of a configuration file, contains a credential.
func HasCredential(text string) bool {
	return credentialValue().MatchString(text) || issuedToken().MatchString(text)
}

// QueryCredentials returns the credentials among the parameters in the query of a path.
func QueryCredentials(path string) (values []string) {
	_, query, _ := strings.Cut(path, "?")
	parameters, _ := url.ParseQuery(query) // it returns the valid ones
	for name, all := range parameters {
		values = append(values, list.Filter(all, func(value string) bool { return IsCredential(name, value) })...)
	}
	return values
}

// HiddenText stands for a credential that a reader may not see.
const HiddenText = "(hidden)"

// HideCredentials returns a command without the arguments that may contain a credential.
func HideCredentials(command []string) []string {
	out := slices.Clone(command)
	for _, m := range slices.Concat(clientPasswords, possibleCredentials).find(command) {
		out[m.argument] = HiddenText
	}
	for i, word := range command {
		if HasCredential(word) || len(optionCredentials(command, i)) > 0 {
			out[i] = HiddenText
		}
	}
	return out
}

// DescribeCommand returns a command as any user may see it.
func DescribeCommand(command []string) string { return ShellQuote(HideCredentials(command)) }

// CredentialsIn returns the credentials in a command's arguments, each of which may be a shell's script.
func CredentialsIn(command []string) (values []string) {
	for i, argument := range command {
		values = append(values, optionCredentials(command, i)...)
		_, afterScheme, _ := strings.Cut(argument, "://")
		if isURL := !strings.Contains(argument, " "); isURL && strings.Contains(afterScheme, "@") {
			values = append(values, argument)
			continue
		}
		for _, pattern := range inlineCredentials {
			values = append(values, captures(pattern(), argument)...)
		}
	}
	for _, m := range possibleCredentials.find(command) {
		if !ordinarySetting().MatchString(m.value) && !slices.Contains(values, m.value) {
			values = append(values, m.value)
		}
	}
	for _, m := range clientPasswords.find(command) {
		values = append(values, m.value)
	}
	return values
}

// captures returns the first group of each match.
func captures(pattern *regexp.Regexp, text string) (values []string) {
	for _, m := range pattern.FindAllStringSubmatch(text, -1) {
		values = append(values, m[1])
	}
	return values
}

// optionCredentials returns the credentials in an argument that an option in it, or the argument before it, introduces.
func optionCredentials(command []string, i int) []string {
	word := command[i]
	if i > 0 && !strings.HasPrefix(word, "-") && takesCredential(command[i-1]) {
		return []string{word}
	}
	return captures(credentialOption(), word)
}

func takesCredential(option string) bool {
	return !strings.ContainsAny(option, "= \t\n") && credentialOption().MatchString(option+" VALUE")
}
