package rebuild

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"reflect"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// bucketResponseTimeout limits the search for the latest evidence. If it expires, the stored verdicts apply
	// without it.
	bucketResponseTimeout = time.Second
	// evidenceLoadTimeout limits each read of archived evidence.
	evidenceLoadTimeout = 5 * time.Second
)

// ContractFunc returns a service's effective health contract. followReadiness is what its sources declare.
type ContractFunc func(service string, followReadiness bool) eligibility.Contract

// ReplicaConfig configures a Replica. All fields are required.
type ReplicaConfig struct {
	Store     store.Store
	Evidence  *evidence.Archive
	Shards    int
	Contracts func(context.Context) (ContractFunc, error)
	OnRecord  func(history.Record) // called once for each stored verdict change, in the order of each service's
	Now       func() time.Time
	Log       *slog.Logger
}

// Replica holds the instances and verdicts that follow from the store and the archived evidence. A new leader
// starts from one. A standby keeps its own current, so that an election has little left to read. It is not safe
// for concurrent use.
type Replica struct {
	Evaluators []*evaluate.Evaluator // by [registry.ShardOf]
	Index      *history.Index

	cfg      ReplicaConfig
	sequence uint64 // of the last commit that was applied
	watcher  store.Watcher

	stored   map[string]*registry.Instance // the evaluators' records, by ID
	changed  map[uint32]int64              // tick of each instance's last verdict change, by numeric ID
	unplaced map[uint32]*lastChange        // those of the instances that are not stored

	maxID           uint32
	lastTick        int64 // of the newest verdict change or evidence
	lastChangeTick  int64 // of the newest verdict change
	evidenceUnknown bool  // the last search for evidence failed
}

// lastChange is an instance's latest verdict change.
type lastChange struct {
	id    string
	state *eligibility.State // nil once it cannot be needed
}

// hasEnded reports whether x can never run again. Other sources may reuse an instance's ID.
func hasEnded(x *registry.Instance) bool { return x.Gone && x.Source == registry.Host }

// Load reads the stored instances and verdict changes, and replays recent evidence. It fails only if the store does.
func Load(ctx context.Context, cfg ReplicaConfig) (*Replica, error) {
	r := &Replica{
		cfg: cfg, Index: &history.Index{},
		stored: map[string]*registry.Instance{}, changed: map[uint32]int64{}, unplaced: map[uint32]*lastChange{},
	}
	var instances []registry.Instance
	var ended []uint32
	var err error
	if r.sequence, err = latestSequence(ctx, cfg.Store); err == nil {
		err = scanStore(ctx, cfg.Store, store.Query{Kind: history.KindTransition.Name}, cfg.Log, func(_ store.Key, x *history.Record) {
			if r.addRecord(x); hasEnded(&x.Registration) {
				ended = append(ended, x.Registration.NumericID)
			}
		})
	}
	if err == nil {
		err = scanStore(ctx, cfg.Store, store.Query{Kind: history.KindInstance.Name}, cfg.Log, func(key store.Key, x *registry.Instance) {
			if r.isValid(key, x) {
				instances = append(instances, *x)
			}
		})
	}
	if err != nil {
		return nil, err
	}
	contract, err := cfg.Contracts(ctx)
	if err != nil {
		return nil, err
	}
	oldest, followReadiness := r.lastTick, map[string]bool{}
	for i := range instances {
		x := &instances[i]
		followReadiness[x.Service] = followReadiness[x.Service] || followsReadiness(x)
		oldest = min(oldest, cmp.Or(r.changed[x.NumericID], math.MaxInt64))
	}
	replay, after := r.readEvidence(ctx, oldest)
	for range cfg.Shards {
		r.Evaluators = append(r.Evaluators, evaluate.New(view.Version{}, view.Epoch{}, after))
	}
	for name, follow := range followReadiness {
		r.evaluatorOf(name).SetService(name, contract(name, follow), policy.FractionGuard{})
	}
	for _, x := range instances {
		r.putInstance(x)
	}
	for _, id := range ended {
		if last := r.unplaced[id]; last != nil {
			last.state = nil
		}
	}
	r.replay(replay)
	return r, nil
}

func followsReadiness(x *registry.Instance) bool {
	return x.FollowReadiness && !x.Gone && !x.Terminating
}

func latestSequence(ctx context.Context, st store.Store) (uint64, error) {
	_, sequence, err := st.List(ctx, store.Query{Kind: history.KindInstance.Name, Limit: 1})
	return sequence, err
}

func (r *Replica) evaluatorOf(service string) *evaluate.Evaluator {
	return r.Evaluators[registry.ShardOf(service, len(r.Evaluators))]
}

func (r *Replica) isValid(key store.Key, x *registry.Instance) bool {
	valid := x.ID == key.Name && x.NumericID != 0
	if !valid {
		r.cfg.Log.Warn("skipping a corrupt record", "record", key)
	}
	return valid
}

// addRecord makes a verdict change its instance's checkpoint, unless there is a later one. It reports whether the change is new.
func (r *Replica) addRecord(x *history.Record) bool {
	id := x.Registration.NumericID
	r.maxID, r.lastTick, r.lastChangeTick = max(r.maxID, id), max(r.lastTick, x.Tick), max(r.lastChangeTick, x.Tick)
	if !r.Index.Add(x) {
		return false
	}
	if r.cfg.OnRecord(*x); x.Tick < r.changed[id] {
		return true
	}
	if r.changed[id] = x.Tick; r.stored[x.Instance] != nil && r.stored[x.Instance].NumericID == id {
		r.evaluatorOf(r.stored[x.Instance].Service).Restore(*r.stored[x.Instance], &x.State)
	} else {
		r.unplaced[id] = &lastChange{x.Instance, new(x.State)}
	}
	return true
}

// AddBacklog applies the verdict changes that an earlier leader could not store. It returns those that the store still
// lacks, and the running instances that it lacks for them.
func (r *Replica) AddBacklog(backlog []byte, epoch view.Epoch) (missing []history.Record, instances []registry.Instance) {
	const maxDisorder = 2 // ticks by which shards may queue their changes out of order
	storedUpTo := r.lastChangeTick - maxDisorder
	for _, x := range history.DecodeBacklog(backlog, epoch, r.lastTick) {
		if x.Tick < storedUpTo || !r.addRecord(x) { // an older one has been stored, and perhaps archived
			continue
		}
		x.StoredLate = true
		missing = append(missing, *x)
		switch inst, old := history.WhenStored(x.Registration), r.stored[x.Instance]; {
		case inst.Gone && old != nil && old.NumericID == inst.NumericID:
			r.putInstance(inst)
		case inst.Gone, inst.Source == registry.Lease: // a lease is stored before it is acknowledged, so a missing one has ended
		case old == nil || old.Gone:
			r.putInstance(inst)
			instances = append(instances, inst)
		}
	}
	return missing, instances
}

func (r *Replica) putInstance(x registry.Instance) {
	if old := r.stored[x.ID]; old != nil && (old.NumericID != x.NumericID || old.Service != x.Service) {
		r.removeInstance(x.ID)
	}
	e := r.evaluatorOf(x.Service)
	if other := e.Instance(x.NumericID); other != nil && other.ID != x.ID {
		r.cfg.Log.Warn("skipping an instance record that has the number of another", "instance", x.ID, "other", other.ID)
		return
	}
	var state *eligibility.State
	if last := r.unplaced[x.NumericID]; last != nil && last.id == x.ID {
		state = last.state
		delete(r.unplaced, x.NumericID)
	}
	e.Restore(x, state)
	r.stored[x.ID], r.maxID = e.Instance(x.NumericID), max(r.maxID, x.NumericID)
}

func (r *Replica) removeInstance(id string) {
	x := r.stored[id]
	if x == nil {
		return
	}
	e := r.evaluatorOf(x.Service)
	if r.changed[x.NumericID] != 0 {
		if r.unplaced[x.NumericID] = (&lastChange{id: id}); !hasEnded(x) {
			r.unplaced[x.NumericID].state = new(*e.State(x.NumericID))
		}
	}
	delete(r.stored, id)
	if e.RemoveInstance(x.NumericID); e.Health(x.Service).Len() == 0 {
		e.RemoveService(x.Service)
	}
}

// readEvidence returns the evidence that follows the given tick or, if there is much, the newest part of it.
func (r *Replica) readEvidence(ctx context.Context, cutoffTick int64) (replay evidence.Replay, after int64) {
	ctx, cancel := context.WithTimeout(ctx, evidenceLoadTimeout)
	defer cancel()
	search, cancelSearch := context.WithTimeout(ctx, bucketResponseTimeout)
	defer cancelSearch()
	newest, err := r.cfg.Evidence.LastTick(search, r.cfg.Now().Unix())
	r.lastTick = max(r.lastTick, newest)
	after, failedBefore := max(cutoffTick, r.lastTick-MaxTicks), r.evidenceUnknown
	if r.evidenceUnknown = err != nil; err == nil && newest > after {
		replay, err = r.cfg.Evidence.Load(ctx, after)
	}
	if err != nil && !failedBefore {
		r.cfg.Log.Warn("cannot load all recorded health data; using each instance's last known health until new data arrives", "error", err)
	}
	r.maxID = max(r.maxID, replay.MaxID())
	return replay, max(after, replay.After)
}

func (r *Replica) replay(replay evidence.Replay) {
	for t := range replay.Ticks {
		for _, e := range r.Evaluators {
			e.ReplayTick(t)
		}
	}
}

// Sync applies the commits since the last call and, if withEvidence is set, replays the evidence that has been
// archived since. After an error, the Replica must be closed.
func (r *Replica) Sync(ctx context.Context, withEvidence bool) error {
	latest, err := latestSequence(ctx, r.cfg.Store)
	if err == nil && latest < r.sequence {
		err = store.ErrFuture
	}
	if err == nil && r.watcher == nil {
		r.watcher, err = r.cfg.Store.Watch(context.WithoutCancel(ctx), r.sequence)
	}
	for err == nil && r.sequence < latest {
		var commit store.Commit
		if commit, err = r.watcher.Next(ctx); err == nil {
			r.apply(commit)
		}
	}
	if err != nil {
		return fmt.Errorf("cannot follow the store: %w", err)
	}
	if !withEvidence {
		return nil
	}
	contract, err := r.cfg.Contracts(ctx)
	if err != nil {
		return err
	}
	r.setContracts(contract)
	replay, _ := r.readEvidence(ctx, r.Evaluators[0].Now())
	r.replay(replay)
	return nil
}

func (r *Replica) apply(commit store.Commit) {
	r.sequence = commit.Sequence
	for _, c := range commit.Changes {
		switch isInstance := c.Kind == history.KindInstance.Name; {
		case isInstance && c.Deleted:
			r.removeInstance(c.Name)
		case isInstance:
			if x := new(registry.Instance); json.Unmarshal(c.Body, x) == nil && r.isValid(c.Key, x) {
				r.putInstance(*x)
			}
		case c.Kind != history.KindTransition.Name:
		case c.Deleted:
			if tick, id := r.Index.Remove(c.Key); r.changed[id] == tick {
				delete(r.changed, id)
				delete(r.unplaced, id)
			}
		default:
			if x := new(history.Record); json.Unmarshal(c.Body, x) == nil {
				r.addRecord(x)
			}
		}
	}
}

func (r *Replica) setContracts(contract ContractFunc) {
	for _, e := range r.Evaluators {
		for name, old := range e.Contracts() {
			follow := false
			for x := range e.Health(name).Records {
				follow = follow || followsReadiness(x)
			}
			if c := contract(name, follow); !reflect.DeepEqual(c, old.Contract) {
				e.SetService(name, c, policy.FractionGuard{})
			}
		}
	}
}

// Close stops following the store.
func (r *Replica) Close() {
	if r.watcher != nil {
		r.watcher.Close()
		r.watcher = nil
	}
}

// Handover is what a new leader needs besides a Replica's evaluators.
type Handover struct {
	// LastTick is the tick that the evaluators have reached. No earlier leader has recorded a later one.
	LastTick int64
	// MaxID is the highest numeric instance ID on record.
	MaxID uint32
	// Instances has the evaluators' records, oldest first.
	Instances []*registry.Instance
	// NumericIDs has the numbers of the other instances that have verdict changes, by ID.
	NumericIDs map[string]uint32
}

// Promote ends the replay. The caller then owns the evaluators and the index, and must not use r again.
func (r *Replica) Promote() Handover {
	r.Close()
	h := Handover{LastTick: max(r.lastTick, r.Evaluators[0].Now()), MaxID: r.maxID, NumericIDs: map[string]uint32{}}
	if h.LastTick == 0 || r.evidenceUnknown { // tick numbers never exceed Unix time
		h.LastTick = max(h.LastTick, r.cfg.Now().Unix())
	}
	for _, e := range r.Evaluators {
		e.EndReplay(h.LastTick)
	}
	for numericID, last := range r.unplaced {
		h.NumericIDs[last.id] = max(h.NumericIDs[last.id], numericID)
	}
	h.Instances = slices.SortedFunc(maps.Values(r.stored), func(a, b *registry.Instance) int { return cmp.Compare(a.NumericID, b.NumericID) })
	return h
}
