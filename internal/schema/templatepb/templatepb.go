// Package templatepb converts a workload's template to and from its protobuf message. See scripts/templatecodec.
package templatepb

import (
	"maps"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func tmpfsProto(options map[string]string) (list []*pb.Tmpfs) {
	for _, dir := range slices.Sorted(maps.Keys(options)) {
		list = append(list, &pb.Tmpfs{Path: dir, Options: options[dir]})
	}
	return list
}

func tmpfsFromProto(list []*pb.Tmpfs) map[string]string {
	if len(list) == 0 {
		return nil
	}
	options := map[string]string{}
	for _, t := range list {
		options[t.GetPath()] = t.GetOptions()
	}
	return options
}
