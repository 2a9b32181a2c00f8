// Templatecodec generates the conversions of workload.Template to and from its protobuf message, and the canonical
// encoding that its digest covers. Run it with `make generate`.
//
// It pairs the fields of template.proto with those of the structs by name, or else by the tag proto:"NAME". The fields
// of an embedded struct, or of one with the tag proto:"inline", count as its parent's. A field without a partner is an error.
package main

import (
	"go/format"
	"log"
	"os"
	"path/filepath"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

const (
	workloadDir     = "internal/schema/workload"
	encodingFile    = workloadDir + "/encode.gen.go"
	conversionsFile = "internal/schema/templatepb/templatepb.gen.go"
)

func main() {
	log.SetFlags(0)
	files, err := generate(".")
	if err != nil {
		log.Fatalf("cannot generate the template's codecs: %v", err)
	}
	for name, source := range files {
		if err := os.WriteFile(name, source, 0o644); err != nil {
			log.Fatal(err)
		}
	}
}

// generate returns the generated files of the repository at root, by name.
func generate(root string) (map[string][]byte, error) {
	structs, err := readStructs(filepath.Join(root, workloadDir))
	if err != nil {
		return nil, err
	}
	p := pairing{structs: structs}
	if err := p.add("Template", new(pb.Template).ProtoReflect().Descriptor(), false); err != nil {
		return nil, err
	}
	files := map[string][]byte{}
	for name, source := range map[string]string{encodingFile: encoding(p.messages), conversionsFile: conversions(p.messages)} {
		if files[name], err = format.Source([]byte(source)); err != nil {
			return nil, err
		}
	}
	return files, nil
}
