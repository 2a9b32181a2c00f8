version: v2
plugins:
  - local: ["go", "tool", "-modfile=tools/go.mod", "protoc-gen-go"]
    out: api
    opt: [paths=source_relative]
  - local: ["go", "tool", "-modfile=tools/go.mod", "protoc-gen-go-grpc"]
    out: api
    opt: [paths=source_relative]
  - local: ["go", "tool", "-modfile=tools/go.mod", "protoc-gen-connect-go"]
    out: api
    opt: [paths=source_relative, package_suffix=connect, simple]
