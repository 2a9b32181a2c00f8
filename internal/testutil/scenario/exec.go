package scenario

import "strings"

// runCommand runs a command in an instance, or in a new one. It may be refused or cut off, but must not claim
// success without its output. The other rules check that it disturbs nothing.
func (c call) runCommand() {
	r := c.try(c.Variant, c.name, "--", "sh", "-c", "sleep 1; echo revision=$FAIRLEAD_REVISION")
	if r.accepted && !strings.Contains(r.output, "revision="+c.name+"-") {
		c.violate(RuleCommands, c.name, "fairlead %s succeeded with the output %q", c.Variant, r.output)
	}
}
