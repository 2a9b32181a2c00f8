// Package options holds the settings that the command line passes to each daemon role, so that
// neither package has to import the other.
package options

import (
	"io"
	"path/filepath"
	"time"
)

// DefaultData is the data folder where none is named.
func DefaultData(getenv func(string) string, uid int) string {
	if uid == 0 {
		return "/var/lib/fairlead"
	}
	if dir := getenv("XDG_DATA_HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "fairlead")
	}
	return filepath.Join(getenv("HOME"), ".local", "share", "fairlead")
}

// Process is what every role has.
type Process struct {
	Data           string // folder
	Stdout, Stderr io.Writer
	Version        string
	LogLevel       string // debug, info, warn or error
	LogFormat      string // text or json
	Pprof          bool   // profiles on the ops port also where others than this machine reach it
}

// Plane is where the control plane keeps what it keeps, and what it asks for.
// Empty fields of the first are folders of the data folder.
type Plane struct {
	Store     string // a PostgreSQL URL; empty is the embedded store
	Authority string // folder
	Bucket    string // folder
	// Advertise is where others reach the API; empty is where it listens.
	Advertise string
	// NewAuthority leads under this authority though the store knows another.
	NewAuthority bool
	// ReadyDwell is how long an instance must be live without a break to be
	// ready; zero means 3 s.
	ReadyDwell time.Duration
	// MaxArtifacts is how many bytes of artifacts are stored before those that
	// nothing names are collected early; zero means without a bound.
	MaxArtifacts int64
	// Region names the region of a new cluster. Empty accepts the stored region.
	Region string
	// ReconnectFloor is the minimum number of subscribers admitted per 10 s; zero means 500.
	ReconnectFloor int
}

// Up of `fairlead up`. A port of 0 picks one.
type Up struct {
	Process
	Plane
	API, Ops, Gateway, Poll string
	Zones                   []string // one host in each; none means one host
	KeepInstances           bool
	Drain                   time.Duration // of the gateway's requests; zero means 30 s
	BodyTimeout             time.Duration // of the gateway's requests; zero means 20 s
}

// Control of `fairlead control`.
type Control struct {
	Process
	Plane
	API, Ops string
}

// Joining is what a role of a fleet has to reach control.
type Joining struct {
	Name      string
	Control   []string
	Token     string
	TokenFile string // read again at each attempt
}

// Gateway of `fairlead gateway`.
type Gateway struct {
	Process
	Joining
	Listen, Poll, Ops string
	Zone              string // empty prefers none
	Drain             time.Duration
	BodyTimeout       time.Duration // zero means 20 s
}

// Host of `fairlead host`.
type Host struct {
	Process
	Joining
	Zone, Ops, Advertise string
	KeepInstances        bool
	// Leave is how long at most other hosts are given to take what runs.
	Leave time.Duration
}

// Prober of `fairlead prober`.
type Prober struct {
	Process
	Joining
	Zone, Ops string
}

// Agent of `fairlead agent`.
type Agent struct {
	Process
	Joining
	// Identity is a folder, of one that needs no token.
	Identity string
	// Socket and Listen are where it is asked; the port only where there are tokens.
	Socket, Listen, Ops string
	Zone                string
	// Workloads by the user of their process; nil takes every local user.
	Workloads map[uint32]string // :: user id → workload
	// Tokens is a file with lines of WORKLOAD TOKEN; empty has none.
	Tokens string
}

// Relay of `fairlead relay`.
type Relay struct {
	Process
	Joining
	Listen, Advertise, Ops string
	Drain                  time.Duration // how long at most the end waits until subscribers are elsewhere
}

// SocketName is the name of the API socket in the data directory.
const SocketName = "api.sock"

// AddressFile is the file in the data directory in which control records its TLS address.
const AddressFile = "api.address"
