//! Settings: DescribeConfigs, AlterConfigs, IncrementalAlterConfigs.

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::WireString;

structures! {
    /// Requests the settings of resources.
    DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource> [0..];
        include_synonyms: bool [1..] or reject;
        include_documentation: bool [3..];
    }

    /// A resource to describe. Type 2 is a topic, and type 4 is a broker.
    DescribeConfigsResource {
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        /// `None` requests all settings.
        configuration_keys: Option<Vec<WireString>> [0..] null [0..];
    }

    /// The settings of each resource.
    DescribeConfigsResponse {
        throttle_time_ms: i32 [0..];
        results: Vec<DescribeConfigsResult> [0..];
    }

    /// The settings of one resource.
    DescribeConfigsResult {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        configs: Vec<DescribeConfigsResourceResult> [0..];
    }

    /// One setting.
    DescribeConfigsResourceResult {
        name: WireString [0..];
        value: Option<WireString> [0..] null [0..];
        read_only: bool [0..];
        /// 1 topic, 2 dynamic broker, 3 dynamic default, 4 static broker, 5 default.
        config_source: i8 [1..] default [-1];
        is_sensitive: bool [0..];
        synonyms: Vec<DescribeConfigsSynonym> [1..];
        /// 1 boolean, 2 string, 3 int, 4 short, 5 long, 6 double, 7 list, 8 class, 9 password.
        config_type: i8 [3..];
        documentation: Option<WireString> [3..] null [3..];
    }

    /// The value of the setting from one configuration source.
    DescribeConfigsSynonym {
        name: WireString [1..];
        value: Option<WireString> [1..] null [1..];
        source: i8 [1..];
    }

    /// Replaces all settings of each resource.
    AlterConfigsRequest {
        resources: Vec<AlterConfigsResource> [0..];
        validate_only: bool [0..];
    }

    /// The complete settings of one resource. Omitted settings revert to their defaults.
    AlterConfigsResource {
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        configs: Vec<AlterableConfig> [0..];
    }

    /// A setting and its value.
    AlterableConfig {
        name: WireString [0..];
        value: Option<WireString> [0..] null [0..];
    }

    /// The outcome for each resource.
    AlterConfigsResponse {
        throttle_time_ms: i32 [0..];
        responses: Vec<AlterConfigsResourceResponse> [0..];
    }

    /// The outcome for one resource.
    AlterConfigsResourceResponse {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        resource_type: i8 [0..];
        resource_name: WireString [0..];
    }

    /// Changes some settings of each resource (KIP-339).
    IncrementalAlterConfigsRequest {
        resources: Vec<IncrementalAlterConfigsResource> [0..];
        validate_only: bool [0..];
        /// A corelog extension: if not empty, a change of a group fails unless this is the `corelog.mirror.source` of `mirror_topic`.
        mirror_source: WireString [1..] tag [10000] or reject;
        mirror_topic: WireString [1..] tag [10001] or reject;
    }

    /// The changes to one resource. Omitted settings are unchanged.
    IncrementalAlterConfigsResource {
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        configs: Vec<IncrementalAlterableConfig> [0..];
    }

    /// An operation on one setting.
    IncrementalAlterableConfig {
        name: WireString [0..];
        /// 0 sets, 1 deletes, 2 appends to a list, 3 subtracts from one.
        config_operation: i8 [0..];
        value: Option<WireString> [0..] null [0..];
    }

    /// The outcome for each resource.
    IncrementalAlterConfigsResponse {
        throttle_time_ms: i32 [0..];
        responses: Vec<AlterConfigsResourceResponse> [0..];
    }

    /// Lists the resources that have settings (KIP-1142). Version 0 lists only client metrics subscriptions (KIP-1000).
    ListConfigResourcesRequest {
        /// An empty list requests all types.
        resource_types: Vec<i8> [1..] or reject;
    }

    /// The resources of the requested types.
    ListConfigResourcesResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        config_resources: Vec<ListedConfigResource> [0..];
    }

    /// One resource.
    ListedConfigResource {
        resource_name: WireString [0..];
        resource_type: i8 [1..] default [16];
    }
}
