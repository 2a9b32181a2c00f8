package service

import "time"

// DetailAfter is an instance's detail together with how the process before it
// in its slot ended: a program that fails at once is mostly seen between two of
// its ends. An empty before means that there was none.
func DetailAfter(detail, before string) string {
	if before == "" {
		return detail
	}
	before = "the process before it ended with: " + before
	if detail == "" {
		return before
	}
	return detail + "; " + before
}

// EndText says how a process ended, with the last line of its output.
func EndText(status string, lines []string) string {
	if len(lines) == 0 {
		return status
	}
	return status + ": " + lines[len(lines)-1]
}

// Assignment asks a host to keep one slot running.
type Assignment struct {
	Slot     string `json:"slot"`
	Service  string `json:"service"`
	Revision string `json:"revision"`
	// Minted identifies this life of the revision's name, and of the slot's. A
	// process of another life is ended at once. Empty means any.
	Minted   string   `json:"minted,omitempty"`
	Group    string   `json:"group"`
	Template Template `json:"template"`
	// Round of restarts: a higher one replaces the process, the new one live
	// (and dwelt Dwell) before the old is withdrawn.
	Round int32 `json:"round"`
	// Dwell is how long a replacement must be live before the old one is withdrawn.
	Dwell time.Duration `json:"dwell"`
	// Token is the signed [Placement]. It is added when the assignment is sent to the host.
	Token string `json:"token,omitempty"`
}

// Stop asks a host to end a slot: withdrawn first, then SIGTERM when no lease
// is held or Drain has passed, then 10 s later SIGKILL.
type Stop struct {
	Slot string `json:"slot"`
	// Minted spares the slot of another life of its name.
	Minted string        `json:"minted,omitempty"`
	Drain  time.Duration `json:"drain"` // zero means 30 s
	// KeepLogs retains the end of the slot's logs after its processes are removed.
	KeepLogs bool `json:"keepLogs,omitempty"`
	// Reason is logged and shown.
	Reason string `json:"reason,omitempty"`
}

// Release lets a host end that leaves: it is empty, or Reason says why what it
// runs is not served elsewhere first.
type Release struct {
	Empty  bool
	Reason string
}

// LogQuery names whose output is wanted.
type LogQuery struct {
	Service  string
	Instance string // empty means every instance of the service
	Tail     int    // lines per instance; zero means 100
	Follow   bool
	Revision string // empty means every revision
	// Retained lists the UIDs of the revisions whose retained logs are included.
	Retained []string
}

// LogLine is one line of an instance's output.
type LogLine struct {
	Instance, Revision, Text string
}
