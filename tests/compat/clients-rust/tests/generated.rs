//! The checked-in protobuf types are what `proto/` says.
//!
//! `REWRITE=1 cargo test --test generated` in this package writes them anew after a change in `proto/`; a plain run
//! compares. No outside compiler is needed.

use std::path::Path;

/// The protobuf package and the file its types live in.
const FILES: [(&str, &str); 7] = [
    ("authpb", "authpb.rs"),
    ("etcdserverpb", "etcdserverpb.rs"),
    ("grpc.health.v1", "health.rs"),
    ("kontiki", "kontiki.rs"),
    ("mvccpb", "mvccpb.rs"),
    ("v3electionpb", "v3electionpb.rs"),
    ("v3lockpb", "v3lockpb.rs"),
];

/// Goal: the generated code is current and was not edited.
#[test]
fn generated_code_is_current() {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."));
    let set = protox::compile(
        [
            "rpc.proto",
            "lock.proto",
            "election.proto",
            "health.proto",
            "kontiki.proto",
        ],
        [root.join("proto")],
    )
    .expect("proto/ compiles");
    let mut bare = set.clone();
    for file in &mut bare.file {
        file.source_code_info = None;
    }
    check(
        root,
        "descriptors.bin",
        &prost::Message::encode_to_vec(&bare),
    );
    let modules = set.file.into_iter().map(|file| {
        let module = prost_build::Module::from_protobuf_package_name(file.package());
        (module, file)
    });
    let mut config = prost_build::Config::new();
    config.bytes(["."]).btree_map(["."]);
    let mut generated = config
        .generate(modules.collect())
        .expect("descriptors turn into code");
    for (package, name) in FILES {
        let code = generated
            .remove(&prost_build::Module::from_protobuf_package_name(package))
            .expect("every package generates code");
        check(root, name, code.as_bytes());
    }
    assert!(generated.is_empty(), "a package without a file in FILES");
}

fn check(root: &Path, name: &str, generated: &[u8]) {
    let path = root.join("src/etcd/api/pb").join(name);
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(&path, generated).expect("src/etcd/api/pb is writable");
    }
    let present = std::fs::read(&path).expect("generated files are checked in");
    assert!(
        present == generated,
        "{name} is stale: run with REWRITE=1 and commit the result"
    );
}
