# `npm run gen`. Messages only: the grpc-js definition of the service is src/wire/peering/peer-stream.ts. Unknown fields are kept and maps
# stay in order, so that what is decoded encodes to the same bytes.
version: v2
clean: true
plugins:
  - local: [node, scripts/protoc-gen-mesh.js]
    out: src/wire/gen
    include_imports: true
    include_wkt: true
    opt:
      - env=node
      - esModuleInterop=true
      - importSuffix=.ts
      - useMapType=true
      - forceLong=bigint
      - useJsTypeOverride=true
      - unknownFields=true
      - oneof=unions-value
      - enumsAsLiterals=true
      - unrecognizedEnum=false
      - outputServices=none
      - outputJsonMethods=false
      - outputPartialMethods=true
      - outputTypeAnnotations=false
      - useExactTypes=false
      - noDefaultsForOptionals=false
      - removeEnumPrefix=false
