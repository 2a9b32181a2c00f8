// Package relay is the role that serves views to many on behalf of control, and
// merges what these saw of instances. It holds views as any client does, on disk
// too, and passes them on as they came: versions, epochs, incarnations and
// markers unchanged, so that a subscriber hops between relays and control
// without a whole view. It decides nothing about instances or views; whom it
// lets in, and how fast, control's share says. Read [Relay] first.
package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/ingest"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// Config joins a relay to its process. Name, Folder, Controls and Peer are
// required.
type Config struct {
	Name, Session, Library string
	// Address at which subscribers reach it, as control is to tell them.
	Address string
	// Folder of its own, in which views are kept.
	Folder string
	// Controls to follow, and the credentials for them.
	Controls []string
	Dial     []grpc.DialOption
	// Authenticated is viewclient.Config's.
	Authenticated func(*peer.Peer) bool
	// Peer says who is at the other end of a stream, by its certificate.
	Peer func(ctx context.Context) (role, name string, err error)
	// Reporter says who reports, by what control tells reporters apart; nil is role
	// and name.
	Reporter func(ctx context.Context) (string, error)
	// Refused is views.Config's.
	Refused func(err error)
	// Linger is for how long the view of a service is held that nobody
	// subscribes to any more; zero means an hour.
	Linger time.Duration
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// Log may be nil.
	Log *slog.Logger
}

// MostServices that a relay holds for its subscribers together.
const MostServices = 20_000

// Relay is one relay. Open makes it from what is on its disk, Register puts its
// services on a gRPC server, and Run follows control.
type Relay struct {
	cfg    Config
	server *viewstream.Server
	held   *viewclient.Client
	fan    *fan
	say    chan struct{} // holds one: there may be something to tell control
	want   chan struct{} // holds one: subscribers may want something else
	age    atomic.Int64  // of what is held, as subscribers are told

	told    state     // to control, on this stream; of who says it
	tallied time.Time // when it was told last how far subscribers are

	mu       sync.Mutex           // no call of the server is made while it is held
	wanted   map[string]time.Time // :: service → when somebody wanted it last
	left     map[string]bool      // :: service → it is among them, nobody wants it any more and there was no view of it
	rosters  []*pb.RosterWanted   // to be answered
	draining bool
}

// Open loads what is on disk, and serves it from the beginning: an outage that
// a relay is started in is one more in which its subscribers are served.
func Open(cfg Config) (*Relay, error) {
	if cfg.Name == "" || cfg.Folder == "" || len(cfg.Controls) == 0 || cfg.Peer == nil {
		return nil, errors.New("cannot open a relay: it needs a name, a folder, an address of a control, and a way to tell who subscribes")
	}
	cfg.fill()
	r := &Relay{cfg: cfg, say: make(chan struct{}, 1), want: make(chan struct{}, 1), wanted: map[string]time.Time{}, left: map[string]bool{}}
	r.fan = newFan(cfg.Log)
	r.server = viewstream.New(viewstream.Config{
		Peer: cfg.Peer, Has: r.has, Left: r.leave, Refused: cfg.Refused, Clock: cfg.Clock, Log: cfg.Log, Relay: true,
		Age: func() time.Duration { return time.Duration(r.age.Load()) },
	})
	var err error
	r.held, err = viewclient.Open(viewclient.Config{
		Name: cfg.Name, Session: cfg.Session, Library: cfg.Library, Folder: filepath.Join(cfg.Folder, "views"), Controls: cfg.Controls,
		Dial: cfg.Dial, Authenticated: cfg.Authenticated, Clock: cfg.Clock, Log: cfg.Log, Passer: r,
	})
	if err != nil {
		return nil, fmt.Errorf("cannot open a relay: %w", err)
	}
	r.restore()
	return r, nil
}

func (c *Config) fill() {
	c.Linger = cmp.Or(c.Linger, time.Hour)
	if c.Reporter == nil {
		peer := c.Peer
		c.Reporter = func(ctx context.Context) (string, error) {
			role, name, err := peer(ctx)
			return role + "/" + name, err
		}
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
}

// restore serves what is on disk.
func (r *Relay) restore() {
	r.server.Admission.SetDoors(r.loadDoors())
	e := r.held.Epoch()
	if e.Zero() {
		return
	}
	r.Welcomed(e, r.held.Region())
	now := r.cfg.Clock()
	for _, v := range r.held.Status().Views {
		r.wanted[v.Service] = now
		if told := r.held.Told(v.Service); told != nil {
			r.publish(told, viewdiff.Adds)
		}
	}
	notify.Signal(r.want)
	r.tick()
}

// Register puts the relay's services on a gRPC server.
func (r *Relay) Register(s grpc.ServiceRegistrar) {
	r.server.Register(s)
	ingest.New(ingest.Config{Reporter: r.reporter}).Register(s)
}

// reporter begins the stream of one, who is known as control would know him.
func (r *Relay) reporter(ctx context.Context) (func(*pb.ReportOutcomesRequest) bool, error) {
	who, err := r.cfg.Reporter(ctx)
	if err != nil {
		return nil, err
	}
	role, name, err := r.cfg.Peer(ctx)
	return r.fan.reporter(who, authz.Caller{Role: role, Name: name}), err
}

// Connected says whether a control is followed.
func (r *Relay) Connected() bool { return r.held.Connected() }

// Serves says whether there is anything to serve: views from disk, or a control
// that was heard.
func (r *Relay) Serves() bool { return !r.held.Epoch().Zero() }

// Held are the views that it holds, and how they stand.
func (r *Relay) Held() viewclient.Status { return r.held.Status() }

// Server has the subscribers.
func (r *Relay) Server() *viewstream.Server { return r.server }

const (
	ticks   = 200 * time.Millisecond
	lingers = time.Minute // between two looks at what is wanted no more
)

// Run follows control until ctx ends.
func (r *Relay) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { r.keepTime(ctx) })
	return r.held.Run(ctx)
}

func (r *Relay) keepTime(ctx context.Context) {
	tick := time.NewTicker(ticks)
	defer tick.Stop()
	linger := time.NewTicker(lingers)
	defer linger.Stop()
	for {
		select { // the end, something is wanted, or it is time to look
		case <-ctx.Done():
			return
		case <-r.want:
			r.follow()
		case <-tick.C:
			r.tick()
		case <-linger.C:
			r.drop()
		}
	}
}

// tick notes how old what is held is, and has control told what changed.
func (r *Relay) tick() {
	r.age.Store(int64(r.held.Age()))
	notify.Signal(r.say)
}

// has is asked before a service is subscribed to, and has it held.
func (r *Relay) has(service string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, held := r.wanted[service]
	if held = held && !r.left[service]; !held && len(r.wanted)-len(r.left) >= MostServices {
		return errors.New("this relay holds as many services as it can")
	}
	delete(r.left, service)
	if r.wanted[service] = r.cfg.Clock(); !held {
		notify.Signal(r.want)
	}
	return nil
}

// leave makes room at once where the last subscriber of a service has left that
// there is no view of: names that nobody serves fill no relay.
func (r *Relay) leave(service string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wanted[service], r.left[service] = r.cfg.Clock(), true
	notify.Signal(r.want)
}

// follow has the views held that subscribers want, and names given up that were
// left without one.
func (r *Relay) follow() {
	r.giveUp()
	now, wanted := r.cfg.Clock(), r.server.Wanted()
	r.mu.Lock()
	for _, s := range wanted {
		if !r.left[s] { // just now
			r.wanted[s] = now
		}
	}
	all := make([]string, 0, len(r.wanted))
	for s := range r.wanted {
		if !r.left[s] {
			all = append(all, s)
		}
	}
	r.mu.Unlock()
	r.held.Add(all...)
}

func (r *Relay) giveUp() {
	r.mu.Lock()
	left := slices.Collect(maps.Keys(r.left))
	r.mu.Unlock()
	if len(left) == 0 {
		return
	}
	bare := r.held.DropBare(left...)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range bare {
		if r.left[s] { // nobody has come for it meanwhile
			delete(r.wanted, s)
		}
	}
	for _, s := range left {
		delete(r.left, s) // its view came after all, and lingers as others do
	}
}

// drop gives up the views that nobody wanted for long.
func (r *Relay) drop() {
	r.follow()
	now := r.cfg.Clock()
	var gone []string
	r.mu.Lock()
	for s, at := range r.wanted {
		if now.Sub(at) > r.cfg.Linger {
			delete(r.wanted, s)
			gone = append(gone, s)
		}
	}
	r.mu.Unlock()
	r.held.Drop(gone...)
	for _, s := range gone {
		r.server.Views.Forget(s)
		r.fan.forget(s)
	}
}
