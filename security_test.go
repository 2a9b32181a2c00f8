package architecture

import (
	"regexp"
	"strings"
	"testing"
)

// Every row of a "Cannot" table in the threat model must name a test that exists.
func TestSecurityClaimsHaveTests(t *testing.T) {
	var source strings.Builder
	for _, p := range listPackages(t) {
		source.WriteString(p.testSource(t))
	}
	testName := regexp.MustCompile("`(Test\\w+)`")
	claims := 0
	for line := range strings.Lines(readFile(t, "SECURITY.md")) {
		if !strings.HasPrefix(line, "| ") || strings.HasPrefix(line, "| Cannot |") {
			continue
		}
		claims++
		names := testName.FindAllStringSubmatch(line, -1)
		if len(names) == 0 {
			t.Errorf("this claim names no test: %s", line)
		}
		for _, name := range names {
			if !strings.Contains(source.String(), "func "+name[1]+"(") {
				t.Errorf("the test %s does not exist", name[1])
			}
		}
	}
	if claims == 0 {
		t.Error("SECURITY.md has no claims")
	}
}
