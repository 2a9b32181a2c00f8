package desired

import (
	"context"
	"errors"
	"strconv"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestUserNumber_NeverPassesToAnotherOwner(t *testing.T) {
	w := &Writer{Store: memory.Open(memory.Options{})}
	defer w.Store.Close()
	commit := func(change func(*records.Tx)) {
		var tx records.Tx
		if change(&tx); tx.Commit(t.Context(), w.Store) != nil {
			t.Fatal("cannot commit")
		}
	}
	allocate := func(ctx context.Context, name, creator string) (n uint32, err error) {
		var tx records.Tx
		number, err := w.allocateUserNumber(ctx, &tx, name, creator)
		if err == nil {
			err = tx.Commit(ctx, w.Store)
		}
		return number.Index, err
	}
	ctx, used := t.Context(), map[uint32]bool{}
	for i := range 300 { // enough for hashes to collide
		n, err := allocate(ctx, "w"+strconv.Itoa(i/2), []string{"ann", "bob"}[i%2])
		again, _ := allocate(ctx, "w"+strconv.Itoa(i/2), []string{"ann", "bob"}[i%2])
		if err != nil || used[n] || again != n {
			t.Fatalf("workload %d got %d and then %d; used before: %t; error: %v", i, n, again, used[n], err)
		}
		used[n] = true
	}

	gone, _ := allocate(ctx, "gone", "cat")
	used[gone] = true
	commit(func(tx *records.Tx) {
		records.Put(tx, ownership.Kind, "live", 0, ownership.Record{Source: ownership.Host})
	})
	for n := range uint32(workload.UserNumbers) {
		if !used[n] {
			commit(func(tx *records.Tx) {
				records.Put(tx, service.KindUserNumber, strconv.Itoa(int(n)), 0, service.UserNumberHolder{Workload: "live", Creator: "eve", ID: "x"})
			})
		}
	}
	if n, err := allocate(ctx, "new", "eve"); !errors.Is(err, errcode.Exhausted) {
		t.Errorf("with none unused, a creator without deleted workloads got %d, %v", n, err)
	}
	if n, err := allocate(ctx, "new", "cat"); n != gone || err != nil {
		t.Errorf("the creator of a deleted workload got %d, %v; want %d", n, err, gone)
	}
	if n, err := allocate(identity.ContextWithPeer(ctx, identity.LocalOperator("x", "root")), "new", "root"); !used[n] || err != nil {
		t.Errorf("an administrator got %d, %v; want that of a deleted workload", n, err)
	}
}

func TestUserNumber_HolderTellsApartWorkloadsThatARestoreLost(t *testing.T) {
	w := &Writer{Store: memory.Open(memory.Options{})}
	defer w.Store.Close()
	var first records.Tx
	if _, err := w.allocateUserNumber(t.Context(), &first, "old", "ann"); err != nil || first.Commit(t.Context(), w.Store) != nil {
		t.Fatal("cannot allocate the first number", err)
	}
	lost := func(name, creator string) workload.UserNumber {
		n, _ := w.allocateUserNumber(t.Context(), new(records.Tx), name, creator)
		return n
	}
	victim := lost("pay", "ann")
	if again := lost("pay", "ann"); again != victim || victim.Holder == "" {
		t.Errorf("the workload got %v, and then %v", victim, again)
	}
	if lost("pay", "eve").Holder == victim.Holder || lost("dev", "ann").Holder == victim.Holder {
		t.Error("another workload has the same holder")
	}
}
