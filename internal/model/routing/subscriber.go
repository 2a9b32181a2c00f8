package routing

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// Stands says how a caller stands to the newest view, and until when it counts as
// one who may pick by an earlier one; empty: it does not, or not any more.
func (h ViewHolder) Stands() (words, until string) {
	if h.Refused > 0 {
		return h.standsRefused(), ""
	}
	switch left := h.Awaited.Round(time.Second); {
	case !h.Connected && left > 0:
		return "left", fmt.Sprintf("it is back, or %s have passed", left)
	case !h.Connected:
		return "left, and nobody waits for it", ""
	}
	words = "behind"
	switch {
	case h.Objection != "":
		words = "picks otherwise: " + h.Objection
	case h.Current:
		return "current", ""
	case h.Version.Zero():
		words = "has acknowledged no view yet"
	}
	left := (Grace - h.Behind).Round(time.Second)
	switch {
	case h.Current:
		return words, ""
	case left <= 0:
		return words + ", and nobody waits for it any more", ""
	}
	return words, fmt.Sprintf("it acknowledges the newest view, or %s have passed", left)
}

// standsRefused: nobody waits for it, since it will acknowledge nothing more.
func (h ViewHolder) standsRefused() string {
	age := ""
	if h.Behind > 0 {
		age = fmt.Sprintf(", %s out of date", h.Behind.Round(time.Second))
	}
	words := fmt.Sprintf("refused by policy for %s, may still pick by view %s%s", h.Refused.Round(time.Second), h.Version, age)
	if !h.Connected {
		words += fmt.Sprintf(" (left %s ago)", h.Silent.Round(time.Second))
	}
	return words + "; no stop waits for it"
}

// ViewHolder is who picks by a service's view, as it last said.
type ViewHolder struct {
	Role, Name string
	// Via is the relay that it subscribes at; empty is here.
	Via       string
	Library   string
	Connected bool
	// Session identifies the process.
	Session uint64
	// Awaited is how much longer a disconnected subscriber counts as stale.
	Awaited time.Duration
	// Version that it last acknowledged, or said that it holds; zero is none.
	Version view.Version
	// Current says that this is the newest.
	Current bool
	// Objection says why it picks by something else than was sent.
	Objection string
	// Behind is for how long there has been a newer version; zero is current.
	Behind time.Duration
	// Silent is how long nothing was heard.
	Silent time.Duration
	// Refused is for how long the service's policy has refused it: it is given no
	// view, and may pick by the one that it holds still. Zero: it does not.
	Refused time.Duration
	// Away is what it said of its calls before it came; nil is nothing.
	Away *Away
}

// Holding says who holds a service's view, and at which version.
type Holding struct {
	Service   string
	Published view.Version // zero is none
	// Callers who route by it and are connected, here or at a relay.
	Callers int
	// Refused are connected too, and refused by the service's policy.
	Refused int
	// Versions that they acknowledged last, the newest first; who acknowledged
	// none is in none.
	Versions []VersionHeld
	// Rows are who they are, those that are behind first; More are left out.
	Rows []ViewHolder
	More int
	// Unheard are relays that did not say who their subscribers are.
	Unheard []string
}

// VersionHeld is how many hold a version; Behind is for how long there has been
// a newer one.
type VersionHeld struct {
	Version view.Version
	Holders int
	Behind  time.Duration
}

// Subscriber is who holds views, as it last said.
type Subscriber struct {
	Role, Name, Session, Library string
	Connected                    bool
	// Silent is how long nothing was heard.
	Silent time.Duration
	// Views that it holds, and how many of them are not the newest.
	Views, Behind int
	// Away is what it said of its calls before it came; nil is nothing.
	Away *Away
}

// GatewayState is one gateway as the leader sees it now.
type GatewayState struct {
	Name      string
	Session   string // of its process: a new one means that it started anew
	Poll      string // the address that hosts dial
	Public    string // the address that requests come to
	Library   string // and version of its program, as it says
	Connected bool
	// Silent is how long nothing was heard, by the leader's monotonic clock.
	Silent time.Duration
	// Serves and Keeps as last acknowledged, on this connection or an earlier one.
	Serves view.Version
	Keeps  view.Version
	// ServesDigest is the digest of what is served.
	ServesDigest string
	// Drifted says that what it serves is not what was offered under the number
	// of its table: it may route by anything. Drifts counts since the leader
	// started how often that was found.
	Drifted bool
	Drifts  int
	// Sent is the newest version that was sent to it.
	Sent view.Version
	// Epoch is the highest that it said it has kept.
	Epoch view.Epoch
	// Refused entries, :: service → reason.
	Refused map[string]string
	// Orphaned lists the services in Refused that it still serves although its table omits them.
	Orphaned []string
	// KeepError says why the served table cannot be kept on its disk; empty when it is.
	KeepError string
	// Polled are the hosts whose poll streams to it are open, as it last said.
	Polled []string
	// Waiting are requests in its queues, as it last said, :: service → how many.
	Waiting map[string]int
}

// SyncState compares a router's routes or view with the published version.
type SyncState int32

// The values match the API's SyncState enum, which documents them.
const (
	SyncCurrent SyncState = iota + 1
	SyncBehind
	SyncDisconnected
	SyncRejected
	SyncDenied
	SyncDrifted
)

// State classifies the subscriber.
func (h ViewHolder) State() SyncState {
	switch {
	case h.Refused > 0:
		return SyncDenied
	case !h.Connected:
		return SyncDisconnected
	case h.Objection != "":
		return SyncRejected
	case h.Current:
		return SyncCurrent
	}
	return SyncBehind
}
