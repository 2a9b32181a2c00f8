package driver

import "strings"

// ExpandVars replaces $(VAR) with values from env, following the Kubernetes rules for container commands:
// unknown variables are left unchanged, and $$ is a literal $.
func ExpandVars(s string, env map[string]string) string {
	var out strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] != '$' || i+1 == len(s) {
			out.WriteByte(s[i])
			continue
		}
		text, used := expandAfterDollar(s[i+1:], env)
		out.WriteString(text)
		i += used
	}
	return out.String()
}

// expandAfterDollar expands the text after a $ and returns the result and the number of bytes consumed.
func expandAfterDollar(rest string, env map[string]string) (string, int) {
	switch rest[0] {
	case '$':
		return "$", 1
	case '(':
		end := strings.IndexByte(rest, ')')
		if end < 0 {
			return "$(", 1
		}
		if value, ok := env[rest[1:end]]; ok {
			return value, end + 1
		}
		return "$" + rest[:end+1], end + 1
	default:
		return "$" + rest[:1], 1
	}
}
