package controller

import (
	"iter"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file reads the records that belong to no service. They need no deriving, so they come straight from the tables.

// docOf returns a record. One that is corrupt counts as missing, and therefore cannot be overwritten.
func docOf[T any](tables *table.Snapshot, k kind.Of[T], name string) service.Doc[T] {
	if row := table.Get(tables, k, name); row.Err == nil {
		return service.Doc[T]{Value: row.Value, Version: row.Version}
	}
	return service.Doc[T]{}
}

// docsOf yields the readable records of a kind, in order of name.
func docsOf[T any](tables *table.Snapshot, k kind.Of[T]) iter.Seq2[string, service.Doc[T]] {
	return func(yield func(string, service.Doc[T]) bool) {
		for row := range table.All(tables, k, "") {
			if row.Err == nil && !yield(row.Name, service.Doc[T]{Value: row.Value, Version: row.Version}) {
				return
			}
		}
	}
}

// lastSequence returns the sequence number of the last store commit in the cache. It waits for an update in progress, so
// that snapshots which are read afterwards include that commit.
func (sc *storeCache) lastSequence() uint64 {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.tables.Load().Sequence()
}

func (sc *storeCache) lastRestore() service.LostPeriod {
	return docOf(sc.tables.Load(), service.KindRestore, service.RestoreName).Value
}

func (sc *storeCache) volume(name string) service.Doc[service.Volume] {
	return docOf(sc.tables.Load(), service.KindVolume, name)
}

func (sc *storeCache) hostRecord(name string) service.Doc[fleet.Host] {
	return docOf(sc.tables.Load(), service.KindHost, name)
}

func (sc *storeCache) hostRecords() iter.Seq2[string, service.Doc[fleet.Host]] {
	return docsOf(sc.tables.Load(), service.KindHost)
}

func (sc *storeCache) hostNames() (names []string) {
	for name := range sc.hostRecords() {
		names = append(names, name)
	}
	return names
}

// gatewayRecords returns the registered gateways, sorted by name.
func (sc *storeCache) gatewayRecords() (out []service.Gateway) {
	for row := range table.All(sc.tables.Load(), service.KindGateway, "") {
		out = append(out, gatewayDoc(row).Value)
	}
	return out
}

func (sc *storeCache) gatewayRecord(name string) service.Doc[service.Gateway] {
	return gatewayDoc(table.Get(sc.tables.Load(), service.KindGateway, name))
}

// gatewayDoc keeps a gateway whose record is corrupt. Without acknowledgements, it counts as using any route table.
func gatewayDoc(row table.Row[service.Gateway]) service.Doc[service.Gateway] {
	if row.Exists() {
		row.Value.Name = row.Name
	}
	return service.Doc[service.Gateway]{Value: row.Value, Version: row.Version}
}

// corruptRecords returns the decode errors of these records.
func (sc *storeCache) corruptRecords() map[store.Key]error {
	tables, out := sc.tables.Load(), map[store.Key]error{}
	addCorrupt(out, tables, service.KindHost)
	addCorrupt(out, tables, service.KindGateway)
	addCorrupt(out, tables, service.KindVolume)
	addCorrupt(out, tables, service.KindHostName)
	addCorrupt(out, tables, service.KindRestore)
	return out
}

func addCorrupt[T any](out map[store.Key]error, tables *table.Snapshot, k kind.Of[T]) {
	for row := range table.All(tables, k, "") {
		if row.Err != nil {
			out[records.Key(k, row.Name)] = row.Err
		}
	}
}
