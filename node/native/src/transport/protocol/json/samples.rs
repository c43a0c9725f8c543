//! A sample protobuf schema with fields of every kind, for tests and fuzz targets.

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto,
    FileDescriptorProto, OneofDescriptorProto,
};
use prost_reflect::{DescriptorPool, MessageDescriptor};

pub fn kind(name: &str) -> MessageDescriptor {
    pool().get_message_by_name(name).unwrap()
}

/// Returns a descriptor pool with the recursive message type `sample.All`.
pub fn pool() -> DescriptorPool {
    let of = |number, name: &str, kind: Type, label| FieldDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        label: Some(label as i32),
        r#type: Some(kind as i32),
        type_name: match kind {
            Type::Message => Some(".sample.All".to_owned()),
            Type::Enum => Some(".sample.Order".to_owned()),
            _ => None,
        },
        ..Default::default()
    };
    let one = |number, name, kind| of(number, name, kind, Label::Optional);
    let list = |number, name, kind| of(number, name, kind, Label::Repeated);
    let fields = vec![
        one(1, "whole", Type::Int64),
        one(2, "natural", Type::Uint64),
        one(3, "long_name", Type::Bool),
        one(4, "text", Type::String),
        one(5, "bytes", Type::Bytes),
        one(6, "order", Type::Enum),
        one(7, "inner", Type::Message),
        list(8, "list", Type::Message),
        list(9, "numbers", Type::Int32),
        list(10, "names", Type::String),
        list(11, "blobs", Type::Bytes),
        one(12, "small", Type::Int32),
        one(13, "odd", Type::Sint32),
        one(14, "half", Type::Double),
        one(15, "fixed", Type::Fixed64),
        FieldDescriptorProto {
            oneof_index: Some(0),
            ..one(100, "choice", Type::Int64)
        },
    ];
    let value = |number, name: &str| EnumValueDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        ..Default::default()
    };
    let file = FileDescriptorProto {
        name: Some("sample.proto".to_owned()),
        package: Some("sample".to_owned()),
        syntax: Some("proto3".to_owned()),
        message_type: vec![DescriptorProto {
            name: Some("All".to_owned()),
            field: fields,
            oneof_decl: vec![OneofDescriptorProto {
                name: Some("either".to_owned()),
                ..Default::default()
            }],
            ..Default::default()
        }],
        enum_type: vec![EnumDescriptorProto {
            name: Some("Order".to_owned()),
            value: vec![value(0, "NONE"), value(1, "UP"), value(2, "DOWN")],
            ..Default::default()
        }],
        ..Default::default()
    };
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_proto(file).unwrap();
    pool
}
