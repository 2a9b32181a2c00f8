package backupfile

import (
	"fmt"
	"strings"
)

// Restriction is a change from after a backup that a restore keeps, because it is stricter than the backup.
type Restriction struct {
	Object string `json:"object"` // such as service/web
	Effect string `json:"effect"` // such as "stays private"
}

// Waiting is what a restore keeps closed until it is confirmed.
type Waiting struct {
	Tokens    bool
	Services  []string // their public addresses
	Exclusive bool     // the start of exclusive instances
}

// String lists what waits. It is empty if nothing does.
func (w Waiting) String() string {
	const maxNamed = 10
	var parts []string
	if n := len(w.Services); n > 0 {
		text := "public access to " + strings.Join(w.Services[:min(n, maxNamed)], ", ")
		if n > maxNamed {
			text += fmt.Sprintf(" and %d more", n-maxNamed)
		}
		parts = append(parts, text)
	}
	if w.Tokens {
		parts = append(parts, "users' tokens and logins")
	}
	if w.Exclusive {
		parts = append(parts, "the start of exclusive instances and volumes' writers")
	}
	return strings.Join(parts, "; ")
}
